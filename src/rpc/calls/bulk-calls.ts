// What is asked of many tasks at a time: pages of them, how many there are, what they died
// of, and their change.
import type {
  ChangeTasksRequest,
  ChangeTasksResponse,
  CountTasksRequest,
  CountTasksResponse,
  GroupDeadLettersRequest,
  GroupDeadLettersResponse,
} from "../../gen/mesh/v1/task_selection.js";
import type { ListTasksRequest, ListTasksResponse } from "../../gen/mesh/v1/task_service.js";
import { CHANGE_TRY_MS } from "./fixed-bounds.js";
import type { CallLimits, MeshCaller } from "./mesh-caller.js";

/** Every method rejects with MeshRefusal where the mesh refused or did not answer in time. */
export class BulkCalls {
  readonly #caller: MeshCaller;
  constructor(caller: MeshCaller) {
    this.#caller = caller;
  }

  /** A page of the tasks that match. @throws MeshRefusal */
  list(request: ListTasksRequest, limits: CallLimits = {}): Promise<ListTasksResponse> {
    return this.#caller.call({
      stub: (peer) => peer.tasks.listTasks.bind(peer.tasks),
      request: () => request,
      target: "any",
      repeat: "none",
      ...limits,
    });
  }

  /** How many tasks an action would change. @throws MeshRefusal */
  count(request: CountTasksRequest): Promise<CountTasksResponse> {
    return this.#caller.call({
      stub: (peer) => peer.tasks.countTasks.bind(peer.tasks),
      request: () => request,
      target: "any",
      repeat: "none",
    });
  }

  /** Runs tasks again, cancels or drops them, through whichever node leads. @throws MeshRefusal */
  change(request: ChangeTasksRequest): Promise<ChangeTasksResponse> {
    return this.#caller.change({
      stub: (peer) => peer.tasks.changeTasks.bind(peer.tasks),
      request,
      tryMs: CHANGE_TRY_MS,
    });
  }

  /** Dead tasks by type and error. @throws MeshRefusal */
  deadLetterGroups(request: GroupDeadLettersRequest): Promise<GroupDeadLettersResponse> {
    return this.#caller.call({
      stub: (peer) => peer.tasks.groupDeadLetters.bind(peer.tasks),
      request: () => request,
      target: "any",
      repeat: "none",
    });
  }
}
