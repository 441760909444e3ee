// A task type that fails while the file named in its data exists, to simulate a mail server outage.
import { existsSync } from "node:fs";

/** @param {{ data: { to: string, downWhile?: string } }} task */
function mail({ data: { to, downWhile } }) {
  if (downWhile !== undefined && existsSync(downWhile)) {
    throw new Error(`${to}: the mail server is down`);
  }
  return { sent: to };
}

export default { mail };
