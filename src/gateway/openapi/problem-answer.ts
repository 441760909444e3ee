// Every error of the gateway, as it is answered (RFC 9457).
import { z } from "zod";

export const problem = z
  .object({
    type: z.string().describe("`urn:taskmesh:problem:` and the code."),
    title: z.string(),
    status: z.int(),
    detail: z.string().describe("A human-readable description of the problem and its remedy."),
    code: z.string().describe("Stable, machine-readable error code."),
    field: z.string().describe("The first invalid field.").optional(),
    errors: z
      .array(z.object({ field: z.string(), message: z.string() }))
      .describe("Up to 20 invalid fields.")
      .optional(),
    instance: z.string().describe("The requested path.").optional(),
  })
  .meta({
    examples: [
      {
        type: "urn:taskmesh:problem:invalid_field",
        title: "Unprocessable Entity",
        status: 422,
        detail: 'priority: must be "high", "normal", "low" or an integer from 0 to 9',
        code: "invalid_field",
        field: "priority",
        errors: [
          {
            field: "priority",
            message: 'must be "high", "normal", "low" or an integer from 0 to 9',
          },
        ],
        instance: "/tasks",
      },
    ],
  });
