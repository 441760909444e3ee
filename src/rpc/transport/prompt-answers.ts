// A unary call is over for its caller as soon as the answer is there. The status that follows comes in a packet of
// its own, some turns of the node's event loop later, and says nothing new: a node answers only what it has done.
import { InterceptingCall, type Interceptor, Metadata, status } from "@grpc/grpc-js";

/** For the channels of who waits for answers. */
export const takingAnswersAtOnce: Interceptor = (options, nextCall) => {
  const call = nextCall(options);
  if (options.method_definition.responseStream) return new InterceptingCall(call);
  return new InterceptingCall(call, {
    start: (metadata, listener, next) => {
      next(metadata, {
        // Null stands for an answer that did not come.
        onReceiveMessage: (message: unknown, goOn) => {
          goOn(message);
          if (message === null) return;
          // The one that is sent comes second, and is let go.
          listener.onReceiveStatus({ code: status.OK, details: "OK", metadata: new Metadata() });
        },
      });
    },
  });
};
