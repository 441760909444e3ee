// The leader's handlers for schedules.
import type { Handlers } from "../api/handlers.js";
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import { decryptSchedule, decryptTask } from "../../security/encryption/decrypt.js";
import { queueErrorFrom } from "../../rpc/transport/status.js";
import type { Keyring } from "../../security/encryption/keyring.js";
import type { Schedules } from "../../queue/schedules/schedules.js";
import type { LeadershipTracker } from "./leadership-tracker.js";

/** Every handler throws QueueError "not_leader" on another node. */
export function scheduleHandlers(
  leadership: LeadershipTracker,
  keyring: Keyring,
): Handlers<"schedules"> {
  const schedules = (): Schedules => leadership.requireLeader().schedules;
  const decrypt = (state: ScheduleState): ScheduleState => decryptSchedule(state, keyring);
  return {
    listSchedules: (request) => {
      const page = schedules().list(request);
      return { schedules: page.schedules.map(decrypt), nextAfter: page.nextAfter };
    },
    getSchedule: ({ name }) => ({ schedule: decrypt(schedules().get(name)) }),
    putSchedule: async (request) => {
      const { schedule, ...response } = await schedules().put(request);
      return { ...response, schedule: schedule && decrypt(schedule) };
    },
    pauseSchedule: async (request) => ({
      schedule: decrypt(await schedules().setPaused(request, true)),
    }),
    resumeSchedule: async (request) => ({
      schedule: decrypt(await schedules().setPaused(request, false)),
    }),
    runSchedule: async (request) => {
      const { outcome } = await schedules().run(request);
      if (outcome?.$case === "refused")
        throw queueErrorFrom(outcome.value) ?? new Error(outcome.value.message);
      if (outcome?.$case !== "submitted") throw new Error("the submission has no result");
      const { task, ...response } = outcome.value;
      return { ...response, task: task && decryptTask(task, keyring) };
    },
    syncSchedules: (request) => schedules().sync(request),
    deleteSchedule: async (request) => ({ schedule: decrypt(await schedules().delete(request)) }),
  };
}
