// Tests `taskmesh up` from a user's view: the first calls, Ctrl+C, a restart and kill -9.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { isRunning } from "../../support/built-cli.js";
import type { HealthView, TaskView, WorkerView } from "../../support/mesh-http.js";
import { isFree } from "../../support/free-ports.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: MeshProcess;
let helloId: string;
let redisUrl: string;

beforeAll(async () => {
  mesh = await MeshProcess.start();
  redisUrl = mesh.redis().url;
}, 120_000);
afterAll(() => mesh.close(), 60_000);

describe("a new user's first calls", () => {
  test("a submission returns 201 with the task and its location", async () => {
    const { status, headers, body } = await mesh.http.call<TaskView>("POST", "/tasks", {
      type: "process",
      data: "Hello World",
    });

    helloId = body.id;
    expect(status).toBe(201);
    expect(headers.get("location")).toBe(`/tasks/${helloId}`);
    expect(body).toMatchObject({ type: "process", data: "Hello World", queue: "default" });
  });

  test("health is healthy and names the leader", async () => {
    const health = await waitFor("all three nodes are active", async () => {
      const { status, body } = await mesh.http.call<HealthView>("GET", "/health");
      return status === 200 && body.status === "healthy" && body.workers.active === 3 && body;
    });

    expect(health.leader?.id).toMatch(/^n[123]$/);
  });

  test("the task list includes the task", async () => {
    const { status, body } = await mesh.http.call<{ tasks: TaskView[] }>("GET", "/tasks");

    expect(status).toBe(200);
    expect(body.tasks.map(({ id }) => id)).toEqual([helloId]);
  });

  test("waiting for the task returns its result", async () => {
    const task = await mesh.http.expectOk<TaskView>("GET", `/tasks/${helloId}?wait=10s`);

    expect(task).toMatchObject({ status: "completed", attempts: 1, error: null });
    expect(task.result).toEqual({ output: "Processed: Hello World" });
    expect(task.workerId).toMatch(/^n[123]$/);
  });

  test("three workers are listed, one of them the leader", async () => {
    const { body } = await mesh.http.call<{ workers: WorkerView[] }>("GET", "/workers");

    expect(body.workers.map(({ id }) => id).sort()).toEqual(["n1", "n2", "n3"]);
    expect(body.workers.map(({ role }) => role).sort()).toEqual(["follower", "follower", "leader"]);
    expect(body.workers.every(({ pid }) => isRunning(pid))).toBe(true);
  });
});

describe("stopping `up`", () => {
  test("Ctrl+C leaves no process, lock or port in use", async () => {
    const descendants = mesh.descendants();
    expect(descendants.length).toBeGreaterThanOrEqual(5);

    const { code } = await mesh.signal("SIGINT");

    expect(code).toBe(0);
    expect(descendants.filter(({ pid }) => isRunning(pid))).toEqual([]);
    expect(await Promise.all(mesh.ports.map(isFree))).toEqual([true, true, true, true]);
  });

  test("a restart on the same data keeps earlier tasks and runs new ones", async () => {
    await mesh.startAgain();

    expect(mesh.redis().url).toBe(redisUrl);
    expect(await mesh.http.task(helloId)).toMatchObject({ status: "completed" });
    const { id } = await mesh.http.submit({ type: "process", data: "again" });
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "completed" });
  });

  test("kill -9 of `up` leaves no child process behind", async () => {
    const descendants = mesh.descendants();
    expect(descendants.length).toBeGreaterThanOrEqual(5);

    await mesh.signal("SIGKILL");

    await waitFor(
      "all child processes have exited",
      () => !descendants.some(({ pid }) => isRunning(pid)),
    );
  });

  test("a restart after kill -9 keeps acknowledged tasks", async () => {
    await mesh.startAgain();

    expect(await mesh.http.task(helloId)).toMatchObject({ status: "completed" });
    const { id } = await mesh.http.submit({ type: "process", data: "after the kill" });
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "completed" });
  });
});
