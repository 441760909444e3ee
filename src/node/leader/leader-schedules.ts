// What clients ask of schedules, where this node leads.
import type { LeaderScheduleOperations } from "../api/task-backend.js";
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import type {
  DeleteScheduleRequest,
  ListSchedulesRequest,
  ListSchedulesResponse,
  PutScheduleRequest,
  PutScheduleResponse,
} from "../../gen/mesh/v1/schedule_service.js";
import { openedSchedule } from "../../security/encryption/opened.js";
import type { Seals } from "../../security/encryption/seals.js";
import type { Schedules } from "../../queue/schedules/schedules.js";
import type { LeadershipTracker } from "./leadership-tracker.js";

/** Every method rejects with QueueError "not_leader" on another node. */
export class LeaderSchedules implements LeaderScheduleOperations {
  readonly #leadership: LeadershipTracker;
  readonly #seals: Seals;

  constructor(leadership: LeadershipTracker, seals: Seals) {
    this.#leadership = leadership;
    this.#seals = seals;
  }

  /**
   * @throws QueueError "not_leader", "invalid_field", "unknown_type", "too_many_items",
   *   "overloaded"
   */
  async put(request: PutScheduleRequest): Promise<PutScheduleResponse> {
    const { schedule, ...answer } = await this.#own().put(request);
    return { ...answer, schedule: schedule && openedSchedule(schedule, this.#seals) };
  }

  /** @throws QueueError "not_leader", "not_found" */
  async get(name: string): Promise<ScheduleState> {
    return Promise.resolve(openedSchedule(this.#own().get(name), this.#seals));
  }

  /** A page of schedules, by name. @throws QueueError "not_leader", "invalid_field" */
  async list(request: ListSchedulesRequest): Promise<ListSchedulesResponse> {
    const { schedules, nextAfter } = this.#own().list(request);
    const opened = schedules.map((state) => openedSchedule(state, this.#seals));
    return Promise.resolve({ schedules: opened, nextAfter });
  }

  /** @throws QueueError "not_leader", "not_found" */
  async delete(request: DeleteScheduleRequest): Promise<ScheduleState> {
    return openedSchedule(await this.#own().delete(request), this.#seals);
  }

  #own(): Schedules {
    return this.#leadership.requireLeader().schedules;
  }
}
