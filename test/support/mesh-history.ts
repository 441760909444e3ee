// Records a mesh's externally visible history: submissions, their responses and leadership changes. The
// invariants are checked against it and the handlers' journal.
import type { RunningNode } from "../../src/node/assembly/node.js";
import type { MeshHttp, ProblemView, TaskView } from "./mesh-http.js";

/** Error codes that guarantee that a submission was not stored. */
const NOT_STORED_CODES: readonly string[] = [
  "no_leader",
  "no_node",
  "overloaded",
  "not_ready",
  "stopping",
];

/** What the gateway returns if an election on a busy machine outlasts its retries. */
const ELECTION_CODES: readonly string[] = ["overloaded", "no_leader", "outcome_unknown"];

export type Submission = { readonly mark: string } & (
  | { readonly kind: "acknowledged"; readonly id: string }
  /** The task must not exist. */
  | { readonly kind: "refused"; readonly code: string }
  /** The task may or may not exist. */
  | { readonly kind: "unknown"; readonly reason: string }
);

export interface RoleChange {
  readonly node: string;
  readonly term: number;
  readonly role: string;
  readonly leader: string | undefined;
}

function dataOf({ data }: Readonly<Record<string, unknown>>): object {
  return typeof data === "object" && data !== null ? data : {};
}

/** Returns the mark that `MeshHistory.submit` added to a task's data. */
export function markOf({ data }: Pick<TaskView, "data">): string | undefined {
  if (typeof data !== "object" || data === null || !("mark" in data)) return undefined;
  return typeof data.mark === "string" ? data.mark : undefined;
}

export class MeshHistory {
  readonly submissions: Submission[] = [];
  readonly roles: RoleChange[] = [];
  #marks = 0;

  acknowledged(): readonly string[] {
    return this.submissions.flatMap((one) => (one.kind === "acknowledged" ? [one.id] : []));
  }

  /** Records the node's role changes from now on. */
  trackRoles(node: string, { raft }: RunningNode): void {
    const record = ({ term, role, leader }: RunningNode["raft"]["softState"]): void => {
      this.roles.push({ node, term, role, leader });
    };
    record(raft.softState);
    raft.onSoftState(record);
  }

  /**
   * Submits over HTTP and records the outcome. The task's `data` must be an object.
   * @param resends how often to send it again, as a new submission, during a slow election
   */
  async submit(
    http: MeshHttp,
    task: Readonly<Record<string, unknown>>,
    resends = 0,
  ): Promise<TaskView | undefined> {
    this.#marks += 1;
    const mark = `mark-${this.#marks}`;
    try {
      const body = { ...task, data: { ...dataOf(task), mark } };
      const response = await http.call<TaskView & ProblemView>("POST", "/tasks", body);
      if (response.status === 201) {
        this.submissions.push({ kind: "acknowledged", mark, id: response.body.id });
        return response.body;
      }
      const { code } = response.body;
      if (NOT_STORED_CODES.includes(code)) this.submissions.push({ kind: "refused", mark, code });
      else this.submissions.push({ kind: "unknown", mark, reason: `${response.status} ${code}` });
      if (ELECTION_CODES.includes(code) && resends > 0)
        return await this.submit(http, task, resends - 1);
    } catch (error) {
      this.submissions.push({ kind: "unknown", mark, reason: String(error) });
    }
    return undefined;
  }
}
