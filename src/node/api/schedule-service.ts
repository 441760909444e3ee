// mesh.v1.ScheduleService: every call is the leader's.
import {
  type ScheduleServiceServer,
  ScheduleServiceService,
} from "../../gen/mesh/v1/schedule_service.js";
import type { EdgeLog } from "../../rpc/transport/edge-log.js";
import type { Forwarder } from "./forwarding/forwarding.js";
import { changeHandler, leaderHandler } from "./forwarding/leader-call.js";
import type { LeaderScheduleOperations } from "./task-backend.js";

export interface ScheduleServiceOptions {
  readonly schedules: LeaderScheduleOperations;
  readonly forwarder: Forwarder;
  readonly log: EdgeLog;
}

/** mesh.v1.ScheduleService; done by the leader. */
export function createScheduleService(options: ScheduleServiceOptions): ScheduleServiceServer {
  const { schedules } = options;
  return {
    putSchedule: changeHandler(
      options,
      ScheduleServiceService.putSchedule,
      (own) => schedules.put(own),
      (peer) => peer.schedules.putSchedule.bind(peer.schedules),
    ),
    getSchedule: leaderHandler(
      options,
      async (own) => ({ schedule: await schedules.get(own.name) }),
      (peer) => peer.schedules.getSchedule.bind(peer.schedules),
    ),
    listSchedules: leaderHandler(
      options,
      (own) => schedules.list(own),
      (peer) => peer.schedules.listSchedules.bind(peer.schedules),
    ),
    deleteSchedule: changeHandler(
      options,
      ScheduleServiceService.deleteSchedule,
      async (own) => ({ schedule: await schedules.delete(own) }),
      (peer) => peer.schedules.deleteSchedule.bind(peer.schedules),
    ),
  };
}
