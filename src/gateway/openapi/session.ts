// The calls of the pages about who is logged in.
import { z } from "zod";
import { loginBody } from "../routes/session.js";
import type { DescribedCalls } from "./described-call.js";

const session = z
  .object({
    name: z.string().describe("The token's name.").nullable(),
    takesToken: z.boolean().describe("Whether calls require a token."),
    may: z.array(
      z.object({
        right: z.enum(["read", "submit", "operate", "admin"]),
        queues: z.array(z.string()).describe("Null means all queues.").nullable(),
      }),
    ),
  })
  .meta({
    examples: [{ name: "ada", takesToken: true, may: [{ right: "read", queues: ["mail"] }] }],
  });

export const sessionCalls: DescribedCalls = {
  title: "Access",
  description:
    "If authentication is enabled (`access.tokensFile`), send a token with each call: " +
    "`Authorization: Bearer taskmesh_…`. The calls below are for dashboard login; programs do " +
    "not need them.",
  calls: {
    "GET /session": {
      id: "getSession",
      summary: "Read the current session",
      description: "Returns the caller's identity and permissions.",
      local: true,
      answer: session,
    },
    "POST /session": {
      id: "logIn",
      summary: "Log in to the dashboard",
      description: "Sets a session cookie that is valid for `access.sessionMs`.",
      local: true,
      body: {
        schema: loginBody,
        examples: { "With a token": { token: `taskmesh_4f1c09aa37be_${"A".repeat(43)}` } },
      },
      answer: session,
    },
    "DELETE /session": {
      id: "logOut",
      summary: "Log out of the dashboard",
      local: true,
      answer: session,
    },
  },
};
