// Defines which strings of an error are encrypted: all except its own name.
import type { TaskError } from "../../gen/mesh/v1/task.js";
import { FIELD, type Place, taskPlace } from "./sealed-text.js";

/** Returns the error with `convert` applied to each of those strings. */
export function mapErrorTexts(
  taskId: string,
  { name, message, stack, details }: TaskError,
  convert: (text: string, place: Place) => string,
): TaskError {
  const converted = (text: string, field: string): string =>
    convert(text, taskPlace(taskId, field));
  return {
    name,
    message: converted(message, FIELD.message),
    stack: converted(stack, FIELD.stack),
    details: details && {
      code: converted(details.code, "code"),
      causes: details.causes.map((cause, at) => ({
        ...cause,
        name: converted(cause.name, `causes.${at}.name`),
        message: converted(cause.message, `causes.${at}.message`),
        code: converted(cause.code, `causes.${at}.code`),
      })),
    },
  };
}
