// Defines which strings of an error are encrypted: all except its own name.
import type { TaskError } from "../../gen/mesh/v1/task.js";
import { FIELD, type EncryptionContext, taskContext } from "./cipher.js";

/** Returns the error with `convert` applied to each of those strings. */
export function mapErrorTexts(
  taskId: string,
  { name, message, stack, details }: TaskError,
  convert: (text: string, context: EncryptionContext) => string,
): TaskError {
  const convertField = (text: string, field: string): string =>
    convert(text, taskContext(taskId, field));
  return {
    name,
    message: convertField(message, FIELD.message),
    stack: convertField(stack, FIELD.stack),
    details: details && {
      code: convertField(details.code, "code"),
      causes: details.causes.map((cause, index) => ({
        ...cause,
        name: convertField(cause.name, `causes.${index}.name`),
        message: convertField(cause.message, `causes.${index}.message`),
        code: convertField(cause.code, `causes.${index}.code`),
      })),
    },
  };
}
