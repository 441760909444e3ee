// Counts the gRPC calls of a server by how they ended, whoever ends them. Only methods that are served are
// seen here, which bounds their number.
import { ServerInterceptingCall, type ServerInterceptor, status } from "@grpc/grpc-js";

/**
 * @param path /package.Service/Method
 * @param code name of the status, such as "OK"
 */
export type CallListener = (path: string, code: string) => void;

/** Tells `ended` of each call once: as it was answered, or CANCELLED where its caller was gone before. */
export function countingCalls(ended: CallListener): ServerInterceptor {
  return ({ path }, call) => {
    let isOver = false;
    const over = (code: status): void => {
      if (!isOver) ended(path, status[code]);
      isOver = true;
    };
    return new ServerInterceptingCall(call, {
      // Comes after every end of a call, too.
      start: (next) => next({ onCancel: () => over(status.CANCELLED) }),
      sendStatus: (answer, next) => {
        over(answer.code);
        next(answer);
      },
    });
  };
}
