// Workflows that record facts. They share the queues of other native tasks, so every action on those reaches them.
import { factOf, STOPPED_ERROR } from "../../../../src/contract/workflow/journal.js";
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import type { TaskReport } from "../../../../src/gen/mesh/v1/worker_service.js";
import {
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  Reversal,
  type SyncWorkflowResponse,
} from "../../../../src/gen/mesh/v1/workflow.js";
import type { Prng } from "../../raft/prng.js";
import type { Task } from "../model/tasks.js";
import { check } from "../violation.js";
import type { World } from "../world.js";
import { action, type Actions, maybe, oneOf, payload } from "./action.js";
import { type Attempt, type Handler, suspended } from "./handlers.js";
import { cancel, change, submission, submitting, timing } from "./tasks.js";

const metadata = { journal: "true" };

export const hasJournal = ({ definition }: Task): boolean => "journal" in definition.metadata;

export const JOURNAL_ACTIONS: Actions = {
  submitJournal: submitting(2, (random) => ({ metadata, ...timing(random) })),
  cancelJournal: action(1, async (world, random) => {
    await world.time.sleep(oneOf(random, 0, 50, 300));
    await cancel(
      world,
      world.pick(random, (one) => one.steps.hasUndos && !one.isFinished, hasJournal),
    );
  }),
  retryJournal: action(2, async (world, random) => {
    await world.time.sleep(oneOf(random, 0, 300, 800));
    const resolution = { step: "", done: true, value: payload(random) };
    const options = oneOf(
      random,
      {},
      { failed: true },
      { fromStep: "charge" },
      { resolution },
      { resolution },
    );
    const task = world.pick(random, (one) => one.hasFailed, hasJournal);
    return change(world, task, (tasks, request) => tasks.retry({ ...request, ...options }));
  }),
};

type Outcome = TaskReport["outcome"];
type RecordFact = (fields: Partial<Fact> & Pick<Fact, "type">, value?: string) => Promise<void>;

function factRecorder({ client }: World, { task, fence }: Attempt): RecordFact {
  let sequence = 0;
  return async (fields, value = "") => {
    const fact = factOf({ ...fields, sequence: (sequence += 1) });
    const step = { taskId: task.id, fence, kind: StepKind.FACT, name: "", value, fact };
    const [error] = await client.call(({ leader }) =>
      leader.steps.record({ steps: [{ ...step }], queues: [] }),
    );
    const isStored = task.steps.recorded.some(
      (one) => one.fence === fence && one.fact?.sequence === fact.sequence,
    );
    check(
      error !== undefined || isStored,
      "response",
      `an acknowledged fact of ${task.id} is not stored`,
    );
  };
}

function failure(name: string): Outcome {
  return {
    $case: "failure",
    value: { error: { name, message: "failed", stack: "" }, retryable: false, timedOut: false },
  };
}

/** Charges, and then fails, stops, waits for an event or invokes a child. */
export const runJournal: Handler = async (world, attempt, random) => {
  const { task, fence } = attempt;
  const record = factRecorder(world, attempt);
  const request = { id: task.id, fence, cursor: "", isRefresh: false };
  const state = await world.client.call(({ workflows }) => workflows.sync(request));
  const { calls, knownEvents, rollback } = state;
  if (state.stop !== undefined) return failure(STOPPED_ERROR);
  const invocation = calls.find(
    ({ kind, status }) => kind === CallKind.INVOKE && status === CallStatus.OPEN,
  );
  if (invocation?.ready !== undefined) {
    const { kind, name, reversal, ready } = invocation;
    await record(
      { kind, name, reversal, type: ready.type, isUncertain: ready.isUncertain },
      ready.value,
    );
    world.coverage.count("outcome of a child");
    return ready.type === FactType.FAILED && !rollback
      ? failure("Error")
      : suspended({ knownEvents, snoozeMs: 0 });
  }
  if (invocation !== undefined) {
    if (!rollback) await submitChild(world, attempt, random, invocation.childId);
    return suspended({ knownEvents, childIds: [invocation.childId] });
  }
  return rollback
    ? rollBack(world, record, state, random)
    : runForward(world, attempt, record, state, random);
};

async function runForward(
  world: World,
  attempt: Attempt,
  record: RecordFact,
  { calls, knownEvents }: SyncWorkflowResponse,
  random: Prng,
): Promise<Outcome> {
  const charge = {
    kind: CallKind.STEP,
    name: "charge",
    reversal: oneOf(random, Reversal.UNDO, Reversal.UNDO, Reversal.FINAL),
  };
  if (!calls.some(({ name, status }) => name === "charge" && status === CallStatus.COMPLETED))
    await Promise.all([
      record({ ...charge, type: FactType.STARTED }),
      record({ ...charge, type: FactType.COMPLETED }, payload(random)),
    ]);
  switch (maybe(random, 0.8, "fail", "stop", "wait", "invoke", "invoke")) {
    case "fail":
      return failure("Error");
    case "stop": {
      // It may be stored only after the suspension.
      const stop = () =>
        record({ type: FactType.STOPPED, kind: CallKind.STEP, name: "ship" }, '"stopped"');
      world.track("stop", world.time.sleep(oneOf(random, 0, 20)).then(stop));
      return suspended({ knownEvents, sleeps: ["nap"], snoozeMs: 300 });
    }
    case "wait":
      return suspended({ knownEvents, events: [oneOf(random, "e", "f")], snoozeMs: 300 });
    case "invoke": {
      if (attempt.task.parent !== undefined) break;
      const reopened = calls.find(
        ({ kind, status }) => kind === CallKind.INVOKE && status === CallStatus.UNSPECIFIED,
      );
      const childId = reopened?.childId ?? submission(random, {}).id;
      const name = reopened?.name ?? `child:process:${childId}`;
      await record({
        type: FactType.STARTED,
        kind: CallKind.INVOKE,
        name,
        childId,
        reversal: Reversal.NONE,
      });
      await submitChild(world, attempt, random, childId);
      return suspended({ knownEvents, childIds: [childId] });
    }
    case undefined:
  }
  return { $case: "result", value: payload(random) };
}

async function submitChild(
  world: World,
  { task, fence }: Attempt,
  random: Prng,
  id: string,
): Promise<void> {
  if (world.model.tasks.byId.has(id)) return;
  const origin = { scope: "", digest: "d", isKeyed: true };
  const fields = { id, parent: task.id, parentFence: fence, requiresParentAttempt: true, origin };
  await world.client.submit([
    submission(random, { ...fields, metadata: { ...metadata, requiredFence: String(fence) } }),
  ]);
}

async function rollBack(
  world: World,
  record: RecordFact,
  { rollback, knownEvents }: SyncWorkflowResponse,
  random: Prng,
): Promise<Outcome> {
  const { unfinished = [], undos = [], stop, isFinal } = rollback ?? {};
  for (const call of unfinished)
    await record({ ...call, type: FactType.COMPLETED, reversal: Reversal.UNDO }, payload(random));
  if (unfinished.length > 0) return suspended({ knownEvents, snoozeMs: 0 });
  if (stop !== undefined) return failure(STOPPED_ERROR);
  for (const { name } of undos) {
    const hasFailed = random.chance(0.2);
    await record({
      kind: CallKind.UNDO,
      name,
      type: hasFailed ? FactType.FAILED : FactType.COMPLETED,
    });
    if (hasFailed) return suspended({ knownEvents, snoozeMs: 0 });
  }
  world.coverage.count("rollback of a journal");
  return suspended({ knownEvents, snoozeMs: 0, rolledBack: true, isFinal });
}
