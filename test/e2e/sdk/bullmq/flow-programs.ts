// Programs whose jobs depend on other jobs.
import { type JobNode, WaitingChildrenError } from "bullmq";
import { waitForCounts, viewOf } from "./application.js";
import type { Program } from "./program.js";

/** Formats a tree's job names. Siblings are sorted, because Redis keeps them in a set. */
function outline({ job, children = [] }: JobNode): string {
  return `${job.name}(${children.map(outline).toSorted().join(" ")})`;
}

export const FLOW_PROGRAMS: readonly Program[] = [
  {
    title: "a flow's parent runs after its children in another queue, and reads their results",
    async run(app) {
      const [queueName, childQueueName] = [app.name, `${app.name}-parts`];
      const [queue, flows] = [app.queue(), app.flows()];
      const childJob = (name: string, data: number) => ({
        name,
        data,
        queueName: childQueueName,
        opts: { jobId: name },
      });
      const { job } = await flows.add({
        ...{ name: "total", queueName, opts: { jobId: "total" } },
        children: [
          childJob("left", 1),
          { ...childJob("right", 2), children: [childJob("leaf", 3)] },
        ],
      });
      const before = {
        state: await job.getState(),
        counts: await app.queue({}, childQueueName).getJobCounts(),
        children: await job.getDependenciesCount(),
        tree: outline(await flows.getFlow({ id: "total", queueName })),
      };
      const order: string[] = [];
      app.worker(async (parent) => {
        order.push(parent.name);
        return Object.values(await parent.getChildrenValues<number>()).toSorted();
      });
      const multiply = ({ name, data }: { name: string; data: unknown }): Promise<number> => {
        order.push(name);
        return Promise.resolve(Number(data) * 10);
      };
      app.worker(multiply, {}, childQueueName);
      await waitForCounts(queue, { completed: 1 });
      return {
        before,
        order,
        parent: await viewOf(queue, "total"),
        children: await job.getDependencies(),
      };
    },
    expected: {
      before: { state: "waiting-children", tree: "total(left() right(leaf()))" },
      order: ["left", "leaf", "right", "total"],
      parent: { returnvalue: [10, 20] },
    },
  },
  {
    title: "a failed child blocks, fails or releases its parent, depending on its options",
    async run(app) {
      const [queueName, queue] = [app.name, app.queue()];
      const policies = {
        blocked: {},
        doomed: { failParentOnFailure: true },
        ignored: { ignoreDependencyOnFailure: true },
        removed: { removeDependencyOnFailure: true },
      };
      await app.flows().addBulk(
        Object.entries(policies).map(([jobId, opts]) => ({
          ...{ name: "parent", queueName, opts: { jobId } },
          children: [{ name: "child", queueName, opts: { ...opts, jobId: `${jobId}-child` } }],
        })),
      );
      app.worker(async (job) => {
        if (job.name === "child") throw new Error("no stock");
        return Object.values(await job.getIgnoredChildrenFailures());
      });
      await waitForCounts(queue, { failed: 5, completed: 2, "waiting-children": 1 });
      const views = Object.keys(policies).map(async (id) => [id, await viewOf(queue, id)] as const);
      return Object.fromEntries(await Promise.all(views));
    },
    expected: {
      blocked: { state: "waiting-children" },
      doomed: { state: "failed" },
      ignored: { returnvalue: ["no stock"] },
      removed: { returnvalue: [] },
    },
  },
  {
    title: "a processor adds children and waits for them",
    async run(app) {
      const queue = app.queue();
      await queue.add("crawl", "start", { jobId: "crawl" });
      app.worker(async (job, token = "") => {
        if (job.name === "page") return job.data;
        if (job.data === "start") {
          const opts = { parent: { id: "crawl", queue: job.queueQualifiedName } };
          await queue.addBulk(["/a", "/b"].map((data) => ({ name: "page", data, opts })));
          await job.updateData("collect");
        }
        if (await job.moveToWaitingChildren(token)) throw new WaitingChildrenError();
        return Object.values(await job.getChildrenValues<string>()).toSorted();
      });
      await waitForCounts(queue, { completed: 3 });
      return { job: await viewOf(queue, "crawl") };
    },
    expected: { job: { returnvalue: ["/a", "/b"], attemptsMade: 1 } },
  },
  {
    title: "removing a parent removes its children",
    async run(app) {
      const [queueName, queue] = [app.name, app.queue()];
      const children = ["a", "b"].map((name) => ({ name, queueName }));
      const { job } = await app.flows().add({ name: "parent", queueName, children });
      const before = await queue.count();
      await job.remove();
      return { before, after: await queue.count(), counts: await queue.getJobCounts() };
    },
    expected: { before: 3, after: 0 },
  },
];
