// Connects a node's log clock to its log, the other voters' clocks and the leadership.
import { LogClock, type ClockEvent, formatDuration } from "../../queue/log-time/log-clock.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import type { RaftNode } from "../../raft/index.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { NodeContext } from "../context/node-context.js";
import { ClockExchange } from "../transport/clock-exchange.js";
import type { NodeParts } from "./node-parts.js";
import { voters, members } from "./node-addresses.js";

export function createLogTime(
  { id, clocks, instruments, logger }: NodeParts,
  machine: QueueMachine,
  raft: () => RaftNode,
): NodeContext["logTime"] {
  const clock = new LogClock({
    nodeId: id,
    clocks,
    voters: () => voters(raft()).map(({ id }) => id),
    onEvent: (event) => logClockEvent(logger, event),
  });
  const onApplied = (): void => clock.recordTimestamp(machine.lastAtMs);
  machine.onApplied(onApplied);
  machine.onRestored(onApplied);
  const exchange = new ClockExchange({
    clocks,
    random: Math.random,
    isMember: (nodeId) => members(raft()).some(({ id: memberId }) => memberId === nodeId),
    onSample: (nodeId, sample) => {
      clock.recordPeerSample(nodeId, sample);
      instruments?.recordRoundTrip(nodeId, sample.roundTripMs);
    },
  });
  return { clock, exchange };
}

function logClockEvent(logger: Logger, event: ClockEvent): void {
  switch (event.kind) {
    case "refused": {
      const { byMs, requiredMs } = event;
      const text = `the clocks jumped by ${formatDuration(byMs)}: log time will follow only if the change persists`;
      logger.warn({ byMs: Math.round(byMs), heldMs: requiredMs }, text);
      return;
    }
    case "confirmed": {
      const byMs = Math.round(event.byMs);
      // Normal after the mesh has been shut down.
      if (byMs > 0)
        logger.info({ byMs }, `log time resumes ${formatDuration(byMs)} after the last entry`);
      else logger.warn({ byMs }, `log time is ${formatDuration(byMs)} ahead of real time`);
      return;
    }
    case "followed": {
      const byMs = Math.round(event.byMs);
      logger.warn(
        { byMs },
        `the clock jump of ${formatDuration(byMs)} persisted: adjusting log time`,
      );
      return;
    }
    case "astray": {
      const { nodeId, aheadMs } = event;
      logger.warn({ peer: nodeId, aheadMs }, "a node's clock is skewed relative to the majority");
      return;
    }
    case "right-again":
      logger.info({ peer: event.nodeId }, "a skewed clock is back in sync");
  }
}
