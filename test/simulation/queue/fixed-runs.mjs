// The runs of the gate. `npm run mutate:queue` judges the planted bugs with the same ones.

/** If a change of the workload or the leader leaves a feature or branch unreached, add a seed that reaches it. */
export const SEEDS = [
  ...Array.from({ length: 48 }, (_, offset) => 1 + offset),
  // Every sixth seed exercises the predictor.
  ...Array.from({ length: 8 }, (_, offset) => 52 + 6 * offset),
  // These add under keys.
  ...Array.from({ length: 4 }, (_, offset) => 100 + 6 * offset),
  // These have sagas.
  ...Array.from({ length: 5 }, (_, offset) => 54 + 6 * offset),
  // These have alerts, bound children and blocked keys.
  ...Array.from({ length: 4 }, (_, offset) => 104 + 6 * offset),
  // These have tenants and named limits.
  ...Array.from({ length: 5 }, (_, offset) => 105 + 6 * offset),
];

/**
 * Workflows with facts, which are cancelled, rebuilt from a snapshot and retried.
 * @param {number} seed
 */
function journalTrace(seed) {
  const submissions = Array.from({ length: 6 }, () => "submitJournal");
  const actions = [
    ...submissions,
    "cancelJournal",
    "snapshot",
    "wipe",
    "retryJournal",
    "retryJournal",
    "changeLeader",
    "retryJournal",
  ];
  return [seed, ...actions.map((name, at) => `${name}:${100 * seed + at}`)].join(" ");
}

/** Short traces for what the seeds rarely reach. */
const RARE_CASES = [
  "1 cancelRunningTasks:1",
  "2 cancelRunningTasks:2",
  "1 interruptRestore:1",
  "1 snapshotBeforeSettling:1",
  "1 finishChildOfHeldParent:1",
  "1 importFinishedChildren:1 importFinishedChildren:2 importFinishedChildren:3",
  "1 forgetQueues:1",
  "2 forgetQueues:2",
  "1 overfillHold:1",
  "1 resendInTurn:1",
  "2 resendInTurn:2",
  ...[1, 2, 3].map(journalTrace),
  // The leader changes within the period of a named limit.
  "105 submitLimited:0 submitLimited:1000 submitLimited:2000 changeLeader:0 changeLeader:1000",
  // No later work hides a lost wake-up.
  "1 queueEvents:1",
  "20 addJob:1 addJob:2 addFlow:3 addJob:4 addJob:5 addJob:6 promoteJob:1 promoteJob:2 cleanJobs:1",
];

/** Shrunk traces of past bugs. */
const REGRESSIONS = [
  // A bound child never started, because its hold ended before Redis had its submission.
  "4934",
  // Without Redis, a task that its dependency had cancelled was read as waiting.
  "200840",
  // A resend to a full Redis was rejected, although its first try had a verdict.
  "200109",
  // A resent task was running when its lookup began, and had finished when it ended.
  "6898 drainWorker:291100 submit:177401 changeLeader:478203 edit:431704 submit:461305 writeVariables:157606 retry:901907 syncSchedules:886508 submitTimed:864909 wipe:846410 changeSchedule:59211 bulk:852212 putSchedule:70913 retry:808714 transact:619415 submitTimed:779816 sendEvent:706917 loseReply:20918 retry:412619 snapshot:4220 debounce:397721 loseRead:317922 submit:80223 submitDependent:381524 partition:782325 submit:252526 debounce:212028 resendLate:667129 sendEvent:722432 submitTimed:158433 changeSchedule:466635 retry:505838 submitMixed:221239 debounce:784740 faultSeries:654841 submit:575342 submit:612743 submit:191644 loseReply:773847 transfer:315149 changeSchedule:303750 edit:442653 wipe:729355 changeLeader:85956 loseReply:321858 submit:802659 changeSchedule:549560 edit:583261 debounce:910962 submit:684863 sendEvent:171864 resendLate:960765 submit:392767 sendEvent:296070 debounce:359771 retry:584972 debounce:261275 limit:598876 faultSeries:385677 loseRead:94778 debounce:167679",
  // A resend ran its task again, because the leader had restarted and Redis was unavailable.
  "162 submitUnique:751413 resendLate:344814 faultSeries:95115 sendEvent:730716 snapshot:350245 loseReply:882456",
  // A task started although the entry that retried it also cancelled it in a transaction.
  "275 resendLate:738102 edit:457703 sendEvent:622004 raceOperations:612405",
  // An idle mesh never updated the dependents of a task that finished just before a fault.
  "7 submitDependent:971512 cancel:22533 changeLeader:436396",
  "58 submitMixed:746178 faultSeries:104993",
  // Redis applied the resend of an edit that the leader had rejected.
  "3330 changeLeader:316200 changeLeader:253502 changeLeader:963304 transfer:434706 bulk:934207 changeLeader:273609 submitKeyed:160711 retryFamily:256612 writeVariables:338013 syncSchedules:425115 submitKeyed:430325 submitKeyed:551126 submitMixed:744627 bulk:707328 faultSeries:676229 edit:311935 resendLate:190737 submitKeyed:982638 edit:272241 snapshot:340143 pause:57144 retry:364850",
  // An atomic batch treated an idempotency key as unused while Redis was unavailable, or another call took the key.
  "3438 submitUnique:956527 pause:43454 submitUnique:678862 submit:38970 faultSeries:993477",
  "1 raceForIdempotencyKey:1",
  // A transaction reported that it had ended an attempt, which was cancelled while its assignment was in flight.
  "940431188 putSchedule:504400 cancel:747801 retry:604202 edit:280803 raceTransactions:114605 cancel:927506 crashWorker:25107 delete:624609",
  // A task never started again, because it was given a lower rank while it ran, and was then released.
  "236 rankRunningTask:1",
  // After a fault, a listed task started ahead of those that the leader had yet to read.
  "236 addToBacklog:15",
  "16 addToBacklog:16",
  // The same for a task that was released before a new leader had read its line, or after the line left its memory.
  "7301743 limit:459200 read:76801 upsertScheduler:79402 publishMessage:448805 upsertScheduler:659509 upsertScheduler:537611 changeLeader:121312 read:667415 snapshot:259516 outage:690817 read:898518 faultSeries:799919 addInSequence:115120 addInSequence:940322 faultSeries:66623 addJob:458531 readStaleReplica:422433 pause:664138 publishMessage:498746 callAfterLoss:855553 partitionWorker:266560",
  "7300896 submitMixed:608201 raceTransactions:250802 submitDependent:965803 edit:309804 submitMixed:966005 debounce:133106 cancel:313607 putSchedule:366008 edit:773509 cancel:209111 edit:807312 callAfterLoss:656713 bulk:795315 debounce:658517 edit:580018 submitMixed:814419 submitKeyed:437820 retryFamily:881021 crashWorker:876622 edit:377524 edit:775725 raceTransactions:318926 crashWorker:879127 cancel:361228 limit:332229 raceTransactions:923130 submitKeyed:885932 pause:692633 submitMixed:946934 edit:367235 edit:312236 retry:606537 raceOperations:331538 limit:691039 submitDependent:760740 faultSeries:860741 limit:852542 debounce:530444 retry:960145 debounce:381546 edit:994647 loseKey:216248 putSchedule:786449 submitMixed:869750 edit:897451 callAfterLoss:739852 changeSchedule:130853 loseRead:89054 edit:255455 edit:837156 callAfterLoss:633160 faultSeries:58861 wipe:302765 faultSeries:858167 loseRead:863269 submitMixed:858270 edit:230271 limit:696473",
];

export const FIXED_RUNS = [...RARE_CASES, ...SEEDS.map(String), ...REGRESSIONS];
