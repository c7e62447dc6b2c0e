// Tells a test whether it runs in the soak. Its file also needs the tag of a part, such as `soak/faults`.
export const SOAK: boolean = process.env.HOLDFAST_SOAK === '1'
