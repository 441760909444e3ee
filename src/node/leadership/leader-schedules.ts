// The leader's handlers for schedules.
import type { Handlers } from "../api/handlers.js";
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import { decryptSchedule, decryptTask } from "../../security/encryption/decrypt.js";
import { queueErrorFrom } from "../../rpc/transport/status.js";
import type { Schedules } from "../../queue/schedules/schedules.js";
import type { NodeContext } from "../context/node-context.js";

/** Every handler throws QueueError "not_leader" on another node. */
export function scheduleHandlers({
  leadership,
  keyring,
  machine,
}: NodeContext): Handlers<"schedules"> {
  const schedules = (): Schedules => leadership.requireLeader().schedules;
  const describe = (state: ScheduleState): ScheduleState => ({
    ...decryptSchedule(state, keyring),
    recent: machine.scheduleRuns.of(state.schedule?.name ?? ""),
  });
  return {
    listSchedules: (request) => {
      const page = schedules().list(request);
      return { schedules: page.schedules.map(describe), nextAfter: page.nextAfter };
    },
    getSchedule: ({ name }) => ({ schedule: describe(schedules().get(name)) }),
    putSchedule: async (request) => {
      const { schedule, ...response } = await schedules().put(request);
      return { ...response, schedule: schedule && describe(schedule) };
    },
    pauseSchedule: async (request) => ({
      schedule: describe(await schedules().setPaused(request, true)),
    }),
    resumeSchedule: async (request) => ({
      schedule: describe(await schedules().setPaused(request, false)),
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
    deleteSchedule: async (request) => ({ schedule: describe(await schedules().delete(request)) }),
  };
}
