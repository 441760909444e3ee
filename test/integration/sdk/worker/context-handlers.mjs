// Handlers for both a worker and a node.

/** @type {import("taskmesh/worker").Handler<any>} */
const count = async ({ data }, ctx) => {
  for (let number = 0; number < data.to; number += 1) ctx.stream(number);
  if (data.limit !== undefined) {
    await ctx.limits.block(data.limit, 3_600_000);
    await ctx.limits.block(data.limit, 0);
  }
  await ctx.sleep("nap", 1);
  ctx.stream("end");
};

export default { count, countInThread: { handler: count, thread: true } };
