// Compares two frames to find events that no node reports itself: silent or draining nodes, and changes in
// Redis or health. It is pure.
import type { Frame, FrameContent, FrameNode } from "../../contract/resources/overview.js";

export type Finding =
  | { readonly kind: "silent"; readonly id: string }
  | { readonly kind: "heard"; readonly id: string; readonly afterMs: number }
  | { readonly kind: "started"; readonly id: string; readonly pid: number }
  | { readonly kind: "leaving"; readonly id: string; readonly isDone: boolean }
  | { readonly kind: "redis"; readonly connected: boolean }
  | {
      readonly kind: "health";
      readonly status: Frame["health"]["status"];
      /** The first reason. Undefined if the mesh is healthy. */
      readonly reason: string | undefined;
    }
  /** An injected process fault. */
  | { readonly kind: "frozen" | "thawed" | "killed"; readonly id: string };

export function differences(before: FrameContent, now: FrameContent): readonly Finding[] {
  const old = new Map(before.nodes.map((node) => [node.id, node]));
  const ofNodes = now.nodes.flatMap((node) => {
    const known = old.get(node.id);
    return known === undefined ? [] : ofNode(known, node);
  });
  return [...ofNodes, ...ofMesh(before, now)];
}

function ofNode(before: FrameNode, now: FrameNode): Finding[] {
  const { id, pid, state } = now;
  const found: Finding[] = [];
  // A node that has never reported cannot have gone silent.
  if (before.pid === null) return [];
  const isHeld = state === "frozen" || state === "stopped";
  if (state !== before.state) {
    if (isHeld) found.push({ kind: state === "frozen" ? "frozen" : "killed", id });
    else if (before.state === "frozen") found.push({ kind: "thawed", id });
  }
  if (before.silentForMs === null && now.silentForMs !== null && !isHeld) {
    found.push({ kind: "silent", id });
  }
  const isNew = pid !== null && pid !== before.pid;
  if (before.silentForMs !== null && now.silentForMs === null && !isNew) {
    found.push({ kind: "heard", id, afterMs: before.silentForMs });
  }
  if (isNew) found.push({ kind: "started", id, pid });
  if (state !== before.state && (state === "draining" || state === "drained")) {
    found.push({ kind: "leaving", id, isDone: state === "drained" });
  }
  return found;
}

function ofMesh(before: FrameContent, { redis, health }: FrameContent): Finding[] {
  const found: Finding[] = [];
  if (redis.connected !== before.redis.connected) {
    found.push({ kind: "redis", connected: redis.connected });
  }
  const { status, reasons } = health;
  if (status !== before.health.status) {
    found.push({ kind: "health", status, reason: reasons[0]?.message });
  }
  return found;
}
