// Decides the order in which subjects run. They are interleaved so that a change in the machine's load affects them
// equally, and every second round is reversed so that a subject does not always follow the same neighbour.

/** Returns the subjects in running order. Rounds are counted from 0. */
export function orderOf<Subject>(subjects: readonly Subject[], round: number): Subject[] {
  return round % 2 === 0 ? [...subjects] : [...subjects].reverse()
}
