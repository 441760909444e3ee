// Extends BullMQ's classes, given only an object of theirs.

/** Applies the extensions to the class that introduces `method`, if the object has it and they are not applied yet. */
export function extendOnce(
  object: object,
  method: string,
  ...extensions: ((prototype: never) => void)[]
): void {
  const extended = Symbol.for(`taskmesh.bullmq.version5.${method}`);
  let owner: object | undefined;
  // An application's subclass may override the method, so the last owner is BullMQ's.
  for (let one: object | null = object; one !== null; one = Reflect.getPrototypeOf(one))
    if (Object.hasOwn(one, method)) owner = one;
  if (owner === undefined || Object.hasOwn(owner, extended)) return;
  Object.defineProperty(owner, extended, { value: true });
  for (const extend of extensions) extend(owner as never);
}

/** Adds methods and getters, or replaces them. As in a class, they are not enumerable. */
export function define<Instance extends object>(
  prototype: Instance,
  members: Record<string, unknown> & ThisType<Instance>,
): void {
  for (const [name, member] of Object.entries(Object.getOwnPropertyDescriptors(members)))
    Object.defineProperty(prototype, name, { ...member, enumerable: false });
}

/** A method as a function that takes its object first. */
type UnboundMethod<Result> = (object: object, ...args: unknown[]) => Result;

/** The current implementation of a method, which may be private. */
export function original<Result>(prototype: object, method: string): UnboundMethod<Result> {
  const implementation = Reflect.get(prototype, method) as (...args: unknown[]) => Result;
  return (object, ...args) => implementation.apply(object, args);
}
