// Tests that the dashboard's task list misses and duplicates nothing as tasks change, and that visible rows
// keep their position.
import { afterEach, describe, expect, test } from "vitest";
import type { TaskPage } from "../../../src/contract/resources/responses.js";
import type { TaskJson, TaskStatusWord } from "../../../src/contract/resources/task.js";
import { type PageQuery, TaskSearch } from "../../../src/dashboard/views/tasks/task-search.js";
import { waitFor } from "../../support/wait-for.js";

/** Tasks scanned per response, to mimic the gateway's search time limit. */
const SCAN_LIMIT = 500;

/** Pages tasks like `GET /tasks`, newest first. A cursor is the number of the last task scanned. */
class FakeTasks {
  readonly #tasks: TaskJson[] = [];

  submit(count: number): void {
    for (let at = 0; at < count; at += 1) {
      const number = this.#tasks.length;
      const createdAt = new Date(1_800_000_000_000 + number).toISOString();
      this.#tasks.push({ id: String(number), createdAt, status: "pending" } as TaskJson);
    }
  }

  setStatus(id: string, status: TaskStatusWord): void {
    const at = Number(id);
    this.#tasks[at] = { ...this.#tasks[at], status } as TaskJson;
  }

  search(status: TaskStatusWord | undefined): TaskSearch {
    return new TaskSearch((query) => Promise.resolve(this.#page(query, status)), "newest");
  }

  #page({ cursor, to, limit }: PageQuery, status: TaskStatusWord | undefined): TaskPage {
    const before = cursor === undefined ? this.#tasks.length : Number(cursor);
    const older = this.#tasks.slice(0, before).toReversed();
    const tasks: TaskJson[] = [];
    let searched = 0;
    for (const task of older) {
      if (tasks.length === limit || searched === SCAN_LIMIT) {
        return { tasks, nextCursor: String(Number(task.id) + 1), searched };
      }
      searched += 1;
      const isInRange = to === undefined || task.createdAt < to;
      if (isInRange && (status === undefined || task.status === status)) tasks.push(task);
    }
    return { tasks, nextCursor: null, searched };
  }
}

let search: TaskSearch;
afterEach(() => search.close());

const rows = () => search.state.value.rows;
const ids = () => rows().map(({ id }) => Number(id));

async function waitUntilIdle(): Promise<void> {
  await waitFor("the search is idle", () => !search.state.value.isSearching);
}

describe("the list of tasks", () => {
  test("loads each task once on scrolling, while others are submitted", async () => {
    const tasks = new FakeTasks();
    tasks.submit(3_000);
    search = tasks.search(undefined);
    search.invalidate();
    await waitUntilIdle();
    expect(rows().length).toBeLessThan(1_000);

    for (let first = 0; !search.state.value.isComplete; first += 100) {
      tasks.submit(10);
      search.setVisibleRange(first, first + 30);
      await waitFor(
        "the visible rows are loaded",
        () => rows().length >= Math.min(3_000, first + 30),
      );
    }

    expect(ids()).toEqual(Array.from({ length: 3_000 }, (_, at) => 2_999 - at));
  });

  test("shows newly submitted tasks at the top", async () => {
    const tasks = new FakeTasks();
    tasks.submit(1_000);
    search = tasks.search(undefined);
    search.invalidate();
    await waitUntilIdle();

    tasks.submit(5);
    search.refreshNow();

    await waitFor("the newest task is in the first row", () => ids()[0] === 1_004);
  });

  test("keeps visible rows in place and updates their status", async () => {
    const tasks = new FakeTasks();
    tasks.submit(1_000);
    search = tasks.search(undefined);
    search.invalidate();
    await waitUntilIdle();
    search.setVisibleRange(250, 280);
    await waitFor("the following rows are loaded", () => rows().length >= 400);
    const before = ids();
    const visibleId = rows()[260]?.id ?? "";

    tasks.submit(700);
    tasks.setStatus(visibleId, "completed");
    search.refreshNow();

    await waitFor("the row shows the new status", () => rows()[260]?.status === "completed");
    expect(ids()).toEqual(before);
  });

  test("searches until it finds rare matches, and drops rows that no longer match", async () => {
    const tasks = new FakeTasks();
    tasks.submit(5_000);
    for (const id of ["17", "2500", "4999"]) tasks.setStatus(id, "dead");
    search = tasks.search("dead");

    search.invalidate();
    await waitFor("all tasks have been searched", () => search.state.value.isComplete);
    expect(ids()).toEqual([4_999, 2_500, 17]);
    expect(search.state.value.searched).toBe(5_000);
    tasks.setStatus("2500", "pending");
    search.refreshNow();

    await waitFor("the row that no longer matches is removed", () => rows().length === 2);
  });

  test("reports an error, and recovers once the mesh responds", async () => {
    let isDown = true;
    const tasks = [{ id: "1" } as TaskJson];
    search = new TaskSearch(
      () =>
        isDown
          ? Promise.reject(new Error("no node answers"))
          : Promise.resolve({ tasks, nextCursor: null, searched: 1 }),
      "newest",
    );
    search.invalidate();
    await waitFor("the error is reported", () => search.state.value.problem === "no node answers");

    isDown = false;
    search.refreshNow();

    await waitFor("the task is listed", () => rows().length === 1);
    expect(search.state.value.problem).toBeNull();
  });
});
