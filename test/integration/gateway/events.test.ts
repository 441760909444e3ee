// Tests that GET /events delivers every change once and in order, whichever node serves it.
import { once } from "node:events";
import { get } from "node:http";
import { afterEach, describe, expect, it, onTestFinished } from "vitest";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { positionAfter } from "../../../src/rpc/calls/task-watch.js";
import { until } from "../../support/platform/discovery/until.js";
import { FakeMesh, type FakeMeshOptions } from "../../support/gateway/fake-mesh.js";
import { type FakeNode, NO_CHANGE } from "../../support/gateway/fake-node.js";

let mesh: FakeMesh | undefined;
const clients: AbortController[] = [];
afterEach(async () => {
  for (const client of clients.splice(0)) client.abort();
  await mesh?.close();
  mesh = undefined;
});

async function startListening(
  options: FakeMeshOptions = {},
): Promise<{ mesh: FakeMesh; url: string }> {
  mesh = await FakeMesh.start(options);
  return { mesh, url: await mesh.listen() };
}

interface Client {
  readonly status: number;
  /** Everything received so far. */
  readonly text: () => string;
  readonly disconnect: () => void;
}

async function subscribe(url: string, headers: Record<string, string> = {}): Promise<Client> {
  const controller = new AbortController();
  clients.push(controller);
  const response = await fetch(url, { headers, signal: controller.signal });
  let text = "";
  const read = async (): Promise<void> => {
    const chunks = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    for (let read = await chunks?.read(); read?.done === false; read = await chunks?.read()) {
      text += read.value;
    }
  };
  // Disconnecting rejects the read, which is expected.
  read().catch(() => undefined);
  return { status: response.status, text: () => text, disconnect: () => controller.abort() };
}

/** Returns the IDs of the task events that a client has received. */
function receivedIds(client: Client): readonly string[] {
  return [...client.text().matchAll(/^id: (.+)\nevent: task$/gm)].map(([, id]) => id ?? "");
}

function emitChanges(node: FakeNode, index: number, positions: readonly number[]): void {
  const changes = positions.map((position) => ({
    ...NO_CHANGE,
    id: "01ARZ3NDEKTSV4RRFFQ69G5FAV",
    status: TaskStatus.COMPLETED,
    index,
    position,
    atMs: 1_000,
    workerId: "n2",
    attempt: 1,
    type: "process",
    queue: "default",
  }));
  node.watches.at(-1)?.write({ ...NO_CHANGE, index: index + 1, changes });
}

/** Waits until there are `count` watches in total, and returns the node that serves the newest. */
async function waitForWatch(target: FakeMesh, count: number): Promise<FakeNode> {
  const watchCount = (): number =>
    target.nodes.reduce((sum, { watches }) => sum + watches.length, 0);
  const hasOpenWatch = (node: FakeNode): boolean => node.watches.at(-1)?.cancelled === false;
  await until(() => watchCount() === count && target.nodes.some(hasOpenWatch));
  const node = target.nodes.find(hasOpenWatch);
  if (node === undefined) throw new Error("no node serves a watch");
  return node;
}

describe("GET /events", () => {
  it("sends each change as an event with its log position", async () => {
    const { mesh: target, url } = await startListening();
    const client = await subscribe(`${url}/events?type=process&queue=default`);
    const node = await waitForWatch(target, 1);

    emitChanges(node, 7, [0, 1]);

    await until(() => receivedIds(client).length === 2);
    expect(client.status).toBe(200);
    expect(receivedIds(client)).toEqual(["7-0", "7-1"]);
    expect(client.text()).toContain(
      'data: {"id":"01ARZ3NDEKTSV4RRFFQ69G5FAV","type":"process","queue":"default",' +
        '"status":"completed","attempt":1,"workerId":"n2","at":"1970-01-01T00:00:01.000Z","index":7}',
    );
    expect(node.watches[0]?.request).toMatchObject({ type: "process", queue: "default" });
  });

  it("resumes on another node after the last change when its node dies", async () => {
    const { mesh: target, url } = await startListening();
    const client = await subscribe(`${url}/events`);
    const first = await waitForWatch(target, 1);
    emitChanges(first, 7, [0, 1]);
    await until(() => receivedIds(client).length === 2);

    first.kill();
    const second = await waitForWatch(target, 2);
    emitChanges(second, 8, [0]);

    await until(() => receivedIds(client).length === 3);
    expect(second.watches.at(-1)?.request).toMatchObject({ fromIndex: 8, fromPosition: 0 });
    expect(receivedIds(client)).toEqual(["7-0", "7-1", "8-0"]);
  });

  it("resumes from Last-Event-ID, even within an entry", async () => {
    const { mesh: target, url } = await startListening();

    await subscribe(`${url}/events?from=3`, { "Last-Event-ID": "12-4" });

    const node = await waitForWatch(target, 1);
    expect(node.watches[0]?.request).toMatchObject({ fromIndex: 12, fromPosition: 5 });
  });

  it("sends a reset event if the requested changes are no longer retained", async () => {
    const { mesh: target, url } = await startListening();
    for (const node of target.nodes) node.oldestIndex = 50;

    const client = await subscribe(`${url}/events?from=3`);
    const node = await waitForWatch(target, 2);
    emitChanges(node, 50, [0]);

    await until(() => receivedIds(client).length === 1);
    expect(client.text()).toContain('id: 49\nevent: reset\ndata: {"oldestIndex":50}');
  });

  it("cancels the node's watch when the client disconnects", async () => {
    const { mesh: target, url } = await startListening();
    const client = await subscribe(`${url}/events`);
    const node = await waitForWatch(target, 1);

    client.disconnect();

    await until(() => node.watches[0]?.cancelled === true);
  });

  it("limits the number of clients, and accepts another after one leaves", async () => {
    const { mesh: target, url } = await startListening({ limits: { eventClients: 1 } });
    const client = await subscribe(`${url}/events`);
    await waitForWatch(target, 1);

    const rejected = await fetch(`${url}/events`);

    expect(rejected.status).toBe(503);
    expect(rejected.headers.get("retry-after")).toBe("1");
    client.disconnect();
    await until(async () => (await subscribe(`${url}/events`)).status === 200);
  });

  it.each(["/events", "/overview"])("keeps room on %s for a second client", async (route) => {
    const { url } = await startListening({ limits: { eventClients: 18 } });
    const open = async (localAddress: string) => {
      const request = get(url + route, { localAddress, agent: false });
      onTestFinished(() => void request.on("error", () => undefined).destroy());
      const [response] = (await once(request, "response")) as [{ statusCode: number }];
      return response.statusCode;
    };
    let accepted = 0;
    while ((await open("127.0.0.1")) === 200) accepted += 1;

    expect(accepted).toBe(16);
    expect(await open("127.0.0.2")).toBe(200);
  });

  it.each([
    ["?from=-1", {}, "from"],
    ["?colour=red", {}, "colour"],
    ["", { "Last-Event-ID": "yesterday" }, "Last-Event-ID"],
  ])("rejects %s %o and names the field", async (query, headers, field) => {
    const { url } = await startListening();

    const response = await fetch(`${url}/events${query}`, { headers });

    expect(response.status).toBe(422);
    expect(await response.json()).toMatchObject({ code: "invalid_field", field });
  });

  it("returns 503 if no node is reachable", async () => {
    const { mesh: target, url } = await startListening({ retryForMs: 0 });
    for (const node of target.nodes) node.kill();

    const response = await fetch(`${url}/events`);

    expect(response.status).toBe(503);
    expect(await response.json()).toMatchObject({ code: "no_node" });
  });
});

describe("an EventSource", () => {
  const accept = { accept: "text/event-stream" };

  it.for(["/events", "/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV/stream"])(
    "is told to reconnect to %s while the mesh is unavailable",
    async (path) => {
      const { mesh: target, url } = await startListening({ retryForMs: 50 });
      for (const node of target.nodes) node.kill();

      const [source, other] = await Promise.all([
        fetch(url + path, { headers: accept }),
        fetch(url + path),
      ]);

      expect([source.status, other.status]).toEqual([200, 503]);
      expect(source.headers.get("content-type")).toContain("text/event-stream");
      expect(await source.text()).toMatch(/^retry: 1000\nevent: unavailable\ndata: .*"status":503/);
    },
  );

  it("gets the status of a permanent error", async () => {
    const { url } = await startListening();

    expect((await fetch(`${url}/events?only=nothing`, { headers: accept })).status).toBe(422);
  });
});

describe("an event id", () => {
  it.each([
    ["12-4", { index: 12, position: 5 }],
    ["12", { index: 13, position: 0 }],
    ["", undefined],
    ["12-", undefined],
    ["1e3", undefined],
  ])("%o resumes at %o", (id, position) => {
    expect(positionAfter(id)).toEqual(position);
  });
});
