// Node.js's HTTP module. An `import` would read all of its exports, and one of them loads the code of `fetch`, which
// doubles the time that Node.js takes to start.
export const http = process.getBuiltinModule("node:http");
