// What the ids of tasks look like, for the node and the gateway alike. The package that makes them checks one
// letter by letter, which was a twentieth of what a submission costs the leader.
const ULID = /^[0-9A-HJKMNP-TV-Z]{26}$/i;

export function isUlid(text: string): boolean {
  return ULID.test(text);
}
