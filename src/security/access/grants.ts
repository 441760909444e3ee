// Defines grants, which are roles for all queues or for some. Each call requires a right, and the grants alone
// determine which queues that right covers.
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { SEARCH_LIMITS } from "../../contract/input/request-limits.js";
import type { Right } from "../../contract/operations.js";

export type { Right };

export const ROLES = ["submit", "read", "operate", "admin", "monitor", "mesh"] as const;

/** "mesh" is for nodes and gateways of a mesh without TLS. */
export type Role = (typeof ROLES)[number];

export interface Grant {
  readonly role: Role;
  /** Default: all. */
  readonly queues?: readonly string[] | undefined;
}

/** The queues that a caller may access. */
export type QueueScope = "all" | ReadonlySet<string>;

const RIGHTS_BY_ROLE: Readonly<Record<Role, readonly Right[]>> = {
  monitor: ["monitor"],
  submit: ["find", "submit"],
  read: ["find", "monitor", "read"],
  operate: ["find", "monitor", "read", "submit", "operate"],
  admin: ["find", "monitor", "read", "submit", "operate", "admin"],
  mesh: ["find", "monitor", "read", "submit", "operate", "admin", "mesh"],
};

/**
 * JSON placeholder for data and results that the caller may not see. `payloadHidden` distinguishes it from a
 * real value.
 */
export const HIDDEN_PAYLOAD = '"(hidden)"';

/** Maximum queues per caller, because a task search accepts at most this many. */
const MAX_GRANTED_QUEUES = SEARCH_LIMITS.values;

/** The queues for which the grants give a right. Undefined if they do not give it. */
export function scopeOf(grants: readonly Grant[], right: Right): QueueScope | undefined {
  const matchingGrants = grants.filter(({ role }) => RIGHTS_BY_ROLE[role].includes(right));
  if (matchingGrants.length === 0) return undefined;
  const queues = matchingGrants.map((grant) => grant.queues);
  if (queues.includes(undefined)) return "all";
  // Metrics name every queue and type.
  if (right === "monitor") return undefined;
  return new Set(queues.flatMap((names) => names ?? []));
}

/** Returns why the grants are invalid, as a phrase that follows their name. Undefined if they are valid. */
export function grantsErrorOf(grants: readonly Grant[]): string | undefined {
  if (grants.length === 0) return "must grant at least one role";
  for (const { role, queues } of grants) {
    if (queues === undefined) continue;
    if (role === "admin" || role === "monitor" || role === "mesh") {
      return `cannot scope ${role} to queues: it applies to the whole mesh`;
    }
    if (queues.length === 0) return `lists no queue after ${role}`;
    const invalidName = queues.find((queue) => !isName(queue));
    if (invalidName !== undefined)
      return `names the queue ${JSON.stringify(invalidName)}, which ${NAME_RULE}`;
  }
  const allQueues = new Set(grants.flatMap(({ queues }) => queues ?? []));
  if (allQueues.size <= MAX_GRANTED_QUEUES) return undefined;
  return `lists ${allQueues.size} queues: the maximum is ${MAX_GRANTED_QUEUES}`;
}

/** Parses `submit` or `submit:mail,reports`. Undefined if the role is unknown. */
export function parseGrant(text: string): Grant | undefined {
  const [name = "", ...rest] = text.split(":");
  const role = ROLES.find((candidate) => candidate === name);
  if (role === undefined) return undefined;
  return rest.length === 0 ? { role } : { role, queues: rest.join(":").split(",") };
}

/** The inverse of `parseGrant`. */
export function grantText({ role, queues }: Grant): string {
  return queues === undefined ? role : `${role}:${queues.join(",")}`;
}
