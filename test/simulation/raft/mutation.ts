// Defines a deliberate bug as a text replacement in the core's source.

export interface Mutation {
  readonly file: string;
  /** A description of the bug. */
  readonly bug: string;
  readonly replace: string;
  readonly by: string;
}

export const mutation = (file: string, bug: string, replace: string, by: string): Mutation => ({
  file: `src/raft/core/${file}`,
  bug,
  replace,
  by,
});
