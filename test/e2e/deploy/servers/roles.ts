// Chooses the machines of a fault by their roles, and moves the leader so that those roles exist.
import type { Prng } from "../../../simulation/raft/prng.js";
import type { Servers } from "./servers.js";

/**
 * "leader" and "primary" have only that role, "both" has the leader and the Redis primary, and "other" has neither.
 */
export const MACHINE_TARGETS = ["leader", "primary", "both", "other"] as const;

/** The order matters for faults that have a direction. */
export const PAIR_TARGETS = [
  ...["leader-primary", "primary-leader", "leader-other", "other-leader"],
  ...["primary-other", "other-primary", "both-other", "other-both", "other-other"],
] as const;

export interface Placement {
  readonly leader: string;
  readonly primary: string;
  /** The machines that the target names, in its order. */
  readonly machines: readonly string[];
}

/** @param target one of the targets above, or "" for a fault of the whole mesh */
export async function place(servers: Servers, target: string, random: Prng): Promise<Placement> {
  const roles = target === "" ? [] : target.split("-");
  const hosts = random.shuffled(servers.hosts);
  const prefersTogether = random.chance(0.5);
  const isApart = roles.includes("leader") || roles.includes("primary");
  const isTogether = !isApart && (roles.includes("both") || roles.length > 1 || prefersTogether);
  const { leader, primary } = await servers.placeLeader((current) =>
    isTogether ? current : (hosts.find((host) => host !== current) ?? ""),
  );
  const others = hosts.filter((host) => host !== leader && host !== primary);
  const machines = roles.map((role) => {
    if (role === "other") return others.shift() ?? "";
    return role === "leader" ? leader : primary;
  });
  return { leader, primary, machines };
}
