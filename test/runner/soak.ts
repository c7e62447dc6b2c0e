// Tells a test whether it runs in the soak. A file that imports this module joins a part of the soak.
export const SOAK: boolean = process.env.HOLDFAST_SOAK === '1'
