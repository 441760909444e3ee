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

export function differences(before: FrameContent, current: FrameContent): readonly Finding[] {
  const previousNodes = new Map(before.nodes.map((node) => [node.id, node]));
  const nodeFindings = current.nodes.flatMap((node) => {
    const previous = previousNodes.get(node.id);
    return previous === undefined ? [] : nodeDifferences(previous, node);
  });
  return [...nodeFindings, ...meshDifferences(before, current)];
}

function nodeDifferences(before: FrameNode, current: FrameNode): Finding[] {
  const { id, pid, state } = current;
  const findings: Finding[] = [];
  // A node that has never reported cannot have gone silent.
  if (before.pid === null) return [];
  const hasInjectedFault = state === "frozen" || state === "stopped";
  if (state !== before.state) {
    if (hasInjectedFault) findings.push({ kind: state === "frozen" ? "frozen" : "killed", id });
    else if (before.state === "frozen") findings.push({ kind: "thawed", id });
  }
  if (before.silentForMs === null && current.silentForMs !== null && !hasInjectedFault) {
    findings.push({ kind: "silent", id });
  }
  const isNewProcess = pid !== null && pid !== before.pid;
  if (before.silentForMs !== null && current.silentForMs === null && !isNewProcess) {
    findings.push({ kind: "heard", id, afterMs: before.silentForMs });
  }
  if (isNewProcess) findings.push({ kind: "started", id, pid });
  if (state !== before.state && (state === "draining" || state === "drained")) {
    findings.push({ kind: "leaving", id, isDone: state === "drained" });
  }
  return findings;
}

function meshDifferences(before: FrameContent, { redis, health }: FrameContent): Finding[] {
  const findings: Finding[] = [];
  if (redis.connected !== before.redis.connected) {
    findings.push({ kind: "redis", connected: redis.connected });
  }
  const { status, reasons } = health;
  if (status !== before.health.status) {
    findings.push({ kind: "health", status, reason: reasons[0]?.message });
  }
  return findings;
}
