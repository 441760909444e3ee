// What a caller was granted: roles, each for all queues or for some. A call takes a right; what of the mesh its
// caller reaches by that right follows from here alone.
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import type { Right } from "../../contract/operations.js";

export type { Right };

export const ROLES = ["submit", "read", "operate", "admin", "mesh"] as const;

/** "mesh" is for nodes and gateways of a mesh without TLS. */
export type Role = (typeof ROLES)[number];

export interface Grant {
  readonly role: Role;
  /** Default: all. */
  readonly queues?: readonly string[] | undefined;
}

/** Queues that a caller reaches: all, or those. */
export type Reach = "all" | ReadonlySet<string>;

const BY_ROLE: Readonly<Record<Role, readonly Right[]>> = {
  submit: ["find", "submit"],
  read: ["find", "read"],
  operate: ["find", "read", "submit", "operate"],
  admin: ["find", "read", "submit", "operate", "admin"],
  mesh: ["find", "read", "submit", "operate", "admin", "mesh"],
};

/** Stands in the place of data and results that are not for the caller: JSON text. `payloadHidden` tells it from a real one. */
export const HIDDEN_PAYLOAD = '"(hidden)"';

/** Of one caller, as lists of tasks are searched for so many queues at most. */
export const MAX_GRANTED_QUEUES = SEARCH_LIMITS.values;

/** The queues that the grants open to a right; undefined where they do not give it. */
export function reachOf(grants: readonly Grant[], right: Right): Reach | undefined {
  const giving = grants.filter(({ role }) => BY_ROLE[role].includes(right));
  if (giving.length === 0) return undefined;
  const queues = giving.map((grant) => grant.queues);
  if (queues.includes(undefined)) return "all";
  return new Set(queues.flatMap((names) => names ?? []));
}

/** Why these cannot be granted, as a phrase that follows their name; undefined where they can. */
export function grantsFault(grants: readonly Grant[]): string | undefined {
  if (grants.length === 0) return "must grant at least one role";
  for (const { role, queues } of grants) {
    if (queues === undefined) continue;
    if (role === "admin" || role === "mesh") {
      return `cannot scope ${role} to queues: it applies to the whole mesh`;
    }
    if (queues.length === 0) return `lists no queue after ${role}`;
    const odd = queues.find((queue) => !isName(queue));
    if (odd !== undefined) return `names the queue ${JSON.stringify(odd)}, which ${NAME_RULE}`;
  }
  const all = new Set(grants.flatMap(({ queues }) => queues ?? []));
  if (all.size <= MAX_GRANTED_QUEUES) return undefined;
  return `lists ${all.size} queues: the maximum is ${MAX_GRANTED_QUEUES}`;
}

/** Reads `submit` or `submit:mail,reports`; undefined where that names no role. */
export function parseGrant(text: string): Grant | undefined {
  const [name = "", ...rest] = text.split(":");
  const role = ROLES.find((one) => one === name);
  if (role === undefined) return undefined;
  return rest.length === 0 ? { role } : { role, queues: rest.join(":").split(",") };
}

/** As `parseGrant` reads it. */
export function grantText({ role, queues }: Grant): string {
  return queues === undefined ? role : `${role}:${queues.join(",")}`;
}
