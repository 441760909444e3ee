// Redis writes an alert's data and has no keys. The data is therefore plaintext, except for its copy of the dead
// task's error message, which stays encrypted for that task.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { type Payload, payloadText } from "../../wire/payload.js";
import { type EncryptionContext, FIELD, taskContext } from "./cipher.js";

const ENCRYPTED_MESSAGE = /(?<="message":)"\\u0002[\w.-]*"/;

type AlertInput = Pick<TaskDefinition, "alertFor"> & { readonly data: Payload };

export function hasEncryptedMessage({ alertFor, data }: AlertInput): boolean {
  return alertFor !== undefined && ENCRYPTED_MESSAGE.test(payloadText(data));
}

/** The task's data, with the message decrypted if it is an alert. */
export function withPlainMessage(
  { alertFor, data }: AlertInput,
  decrypt: (text: string, context: EncryptionContext) => string,
): string {
  if (alertFor === undefined) return payloadText(data);
  return payloadText(data).replace(ENCRYPTED_MESSAGE, (json) =>
    JSON.stringify(decrypt(JSON.parse(json) as string, taskContext(alertFor, FIELD.message))),
  );
}
