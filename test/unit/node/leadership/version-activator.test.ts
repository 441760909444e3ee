import { pino } from "pino";
import { expect, test, vi } from "vitest";
import { VersionActivator } from "../../../../src/node/leadership/version-activator.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { emptyMembership, nodeId } from "../../../../src/raft/index.js";

type Options = ConstructorParameters<typeof VersionActivator>[0];
type Leader = NonNullable<ReturnType<Options["leader"]>>;

/**
 * A leader of n1 and n2. `speaks` is the highest version that n2 supports, or undefined if n2 has not attached.
 */
function setUp(active: number, maxVersion: number | undefined) {
  const command = vi.fn(() => Promise.resolve(1));
  const hellos = new Map([
    ["n1", SUPPORTED_VERSION],
    ["n2", maxVersion],
  ]);
  const leader = {
    command,
    workers: {
      get: (id: string) => {
        const version = hellos.get(id);
        return version === undefined ? undefined : { connected: true, hello: { speaks: version } };
      },
    },
  } as unknown as Leader;
  const voters = ["n1", "n2"].map((id) => ({ id: nodeId(id), address: `${id}:1` }));
  const activator = new VersionActivator({
    raft: { status: () => ({ membership: { ...emptyMembership, voters } }) },
    leader: () => leader,
    version: { active },
    logger: pino({ level: "silent" }),
  });
  return { activator, command };
}

const proposedCommands = (command: { readonly mock: { readonly calls: unknown[][] } }): unknown[] =>
  command.mock.calls.map(([kind]) => kind);

test("the highest version that all members support is activated once", () => {
  const { activator, command } = setUp(SUPPORTED_VERSION - 1, SUPPORTED_VERSION + 1);

  activator.check();
  activator.check();

  expect(proposedCommands(command)).toEqual([
    { $case: "activateVersion", value: { version: SUPPORTED_VERSION } },
  ]);
});

test("no version is activated while a member's version is unknown", () => {
  const { activator, command } = setUp(SUPPORTED_VERSION, undefined);

  activator.check();

  expect(proposedCommands(command)).toEqual([]);
});
