// Identifies the caller and the intended receiver in the metadata of calls from nodes and gateways. If an
// address has been reused by another mesh or node, the call is rejected. Calls without this metadata, such as
// grpcurl's, are not checked.
import {
  InterceptingCall,
  type Interceptor,
  type Metadata,
  type StatusObject,
  type ServiceDefinition,
  type UntypedServiceImplementation,
} from "@grpc/grpc-js";
import { QueueError } from "../../contract/errors.js";
import { type TransportLogger, isServiceError, problemFrom, statusOf } from "./status.js";

const MESH_KEY = "taskmesh-mesh";
const MESH_ID_KEY = "taskmesh-mesh-id";
const RECEIVER_KEY = "taskmesh-receiver";
const RECEIVER_INCARNATION_KEY = "taskmesh-receiver-incarnation";
/** "<node id> <incarnation>". */
const SENDER_KEY = "taskmesh-sender";
/** Sent with a rejection: the mesh that replaced the caller's. */
const SUCCESSOR_KEY = "taskmesh-successor";
/** Maximum distinct rejection reasons remembered as logged. Above it, all may be logged again. */
const MAX_LOGGED = 256;

/** The identity that a node or gateway sends with its calls. */
export interface Caller {
  /** Name of its mesh. */
  readonly mesh: string;
  /** Evaluated for each call. Undefined while the ID is unknown. */
  readonly meshId: () => string | undefined;
  /** The calling member and its incarnation. Undefined for a gateway or a node that is not yet a member. */
  readonly node?: CallingNode | undefined;
}

export interface CallingNode {
  readonly nodeId: string;
  /** Distinguishes this node's log from earlier logs with the same node ID. Later ones have higher numbers. */
  readonly incarnation: number;
}

/** A node that is called. */
export interface Receiver {
  readonly mesh: string;
  readonly meshId: string;
  readonly nodeId: string;
  /** The incarnation of its own log. See CallingNode. */
  readonly incarnation: number;
  /** Whether a later incarnation has replaced the caller. */
  readonly isReplaced: (caller: CallingNode) => boolean;
  /** Meshes that this one replaced in disaster recovery. */
  readonly supersedes: readonly string[];
}

/**
 * Creates an interceptor that adds the caller's identity to each call.
 * @param receiver the intended node, if known
 * @param incarnation returns the intended incarnation for each call. Default: any.
 */
export function identityInterceptor(
  caller: Caller,
  receiver?: string,
  incarnation?: () => number,
): Interceptor {
  const mesh = encodeURIComponent(caller.mesh);
  const { node } = caller;
  const sender = node && `${encodeURIComponent(node.nodeId)} ${node.incarnation}`;
  return metadataInterceptor((metadata) => {
    metadata.set(MESH_KEY, mesh);
    const meshId = caller.meshId();
    if (meshId !== undefined) metadata.set(MESH_ID_KEY, encodeURIComponent(meshId));
    if (sender !== undefined) metadata.set(SENDER_KEY, sender);
    if (receiver !== undefined) metadata.set(RECEIVER_KEY, encodeURIComponent(receiver));
    if (incarnation !== undefined) {
      metadata.set(RECEIVER_INCARNATION_KEY, String(incarnation()));
    }
  });
}

/** Whether the call is from a gateway or node rather than a client. */
export function isMeshCaller(metadata: Metadata): boolean {
  return metadata.get(MESH_KEY).length > 0;
}

/** The node ID that a call claims to come from. */
export function claimedSender(metadata: Metadata): string | undefined {
  return senderOf(metadata)?.nodeId;
}

/** Like `identityInterceptor`, but returns a list, which is empty without a caller. */
export function identityInterceptors(
  caller: Caller | undefined,
  receiver: string | undefined,
  incarnation?: () => number,
): Interceptor[] {
  return caller === undefined ? [] : [identityInterceptor(caller, receiver, incarnation)];
}

/** The mesh that replaced the caller's, if the call was rejected for that reason. */
export function successorOf(error: unknown): string | undefined {
  return isServiceError(error) ? decodedValue(error.metadata, SUCCESSOR_KEY) : undefined;
}

/** Wraps a service to reject calls that are not meant for `receiver`. */
export function withReceiverCheck(
  service: ServiceBinding,
  receiver: Receiver,
  log: TransportLogger,
): ServiceBinding {
  const logged = new Set<string>();
  const rejectionOf = (call: Call): StatusObject | undefined => {
    const reason = misdirectionReason(call.metadata, receiver);
    if (reason === undefined) return undefined;
    if (logged.size >= MAX_LOGGED) logged.clear();
    if (!logged.has(reason))
      log.warn({ peer: call.getPeer(), reason }, "rejected a call meant for another node or mesh");
    logged.add(reason);
    const rejection = statusOf(problemFrom(new QueueError("wrong_node", reason)));
    const callerMeshId = decodedValue(call.metadata, MESH_ID_KEY);
    if (callerMeshId !== undefined && receiver.supersedes.includes(callerMeshId)) {
      rejection.metadata.set(SUCCESSOR_KEY, encodeURIComponent(receiver.meshId));
    }
    return rejection;
  };
  const implementation = Object.fromEntries(
    Object.entries(service.implementation).map(([name, handler]) => {
      const inner = handler as unknown as Handler;
      const guarded: Handler = (call, callback) => {
        const rejection = rejectionOf(call);
        if (rejection === undefined) inner(call, callback);
        // A stream has no callback.
        else if (callback === undefined) call.emit("error", rejection);
        else callback(rejection);
      };
      return [name, guarded];
    }),
  );
  return { definition: service.definition, implementation };
}

interface Call {
  readonly metadata: Metadata;
  getPeer(): string;
  emit(event: "error", status: StatusObject): boolean;
}

type Handler = (call: Call, callback?: (status: StatusObject) => void) => void;

/** Returns why a call is not for this node. Undefined if it is, or if it names no receiver. */
function misdirectionReason(metadata: Metadata, receiver: Receiver): string | undefined {
  const { mesh, meshId, nodeId } = receiver;
  const mismatchedValue = (key: string, expected: string): string | undefined => {
    const [value] = metadata.get(key);
    if (typeof value !== "string" || value === encodeURIComponent(expected)) return undefined;
    return decodeOrRaw(value);
  };
  const otherMesh = mismatchedValue(MESH_KEY, mesh);
  if (otherMesh !== undefined) {
    return `node ${nodeId} belongs to mesh ${mesh}, but the caller belongs to mesh ${otherMesh}`;
  }
  const otherId = mismatchedValue(MESH_ID_KEY, meshId);
  if (otherId !== undefined) {
    return `node ${nodeId} belongs to mesh ${mesh} with id ${meshId}, but the caller's mesh id is ${otherId}`;
  }
  const otherNode = mismatchedValue(RECEIVER_KEY, nodeId);
  if (otherNode !== undefined) return `this is node ${nodeId}, but the call was for ${otherNode}`;
  const [intendedIncarnation] = metadata.get(RECEIVER_INCARNATION_KEY);
  if (Number(intendedIncarnation) > receiver.incarnation)
    return replacedMessage(nodeId, "this node");
  const sender = senderOf(metadata);
  if (sender === undefined || !receiver.isReplaced(sender)) return undefined;
  return replacedMessage(sender.nodeId, "the caller");
}

function replacedMessage(id: string, subject: string): string {
  return `another ${id} has replaced ${subject} in the mesh: stop ${subject}, or empty its data folder so that it can rejoin`;
}

function senderOf(metadata: Metadata): CallingNode | undefined {
  const [value] = metadata.get(SENDER_KEY);
  if (typeof value !== "string") return undefined;
  const [id = "", incarnation] = value.split(" ");
  return { nodeId: decodeOrRaw(id), incarnation: Number(incarnation) };
}

function decodedValue(metadata: Metadata, key: string): string | undefined {
  const [value] = metadata.get(key);
  return typeof value === "string" ? decodeOrRaw(value) : undefined;
}

function decodeOrRaw(value: string): string {
  try {
    return decodeURIComponent(value);
  } catch {
    return value;
  }
}

/** Identifies the client that a gateway calls for. Trusted only from gateways. */
export const CALLER_KEY = "taskmesh-caller";

/**
 * Creates an interceptor that marks a gateway's calls with its client's identity.
 * @param caller as formatted by `callerText`
 */
export function onBehalfOf(caller: string): Interceptor {
  return metadataInterceptor((metadata) => metadata.set(CALLER_KEY, caller));
}

function metadataInterceptor(addTo: (metadata: Metadata) => void): Interceptor {
  return (options, nextCall) =>
    new InterceptingCall(nextCall(options), {
      start: (metadata, listener, next) => {
        addTo(metadata);
        next(metadata, listener);
      },
    });
}

export interface ServiceBinding {
  readonly definition: ServiceDefinition;
  readonly implementation: UntypedServiceImplementation;
}
