// Memoizes values that are derived from shared objects.

/** Caches the result of `make` for the lifetime of its argument. Neither may be mutated. */
export function oncePerObject<From extends object, Made extends object>(
  make: (from: From) => Made,
): (from: From) => Made {
  const madeOf = new WeakMap<From, Made>();
  return (from) => {
    const known = madeOf.get(from);
    if (known !== undefined) return known;
    const made = make(from);
    madeOf.set(from, made);
    return made;
  };
}

interface Responding<Response> {
  readonly responseSerialize: (response: Response) => Buffer;
}

/** Caches a method's serialized responses for the lifetime of each response, which must not be mutated. */
export function serializedOnce<Response extends object, Method extends Responding<Response>>(
  method: Method & Responding<Response>,
): Method {
  return { ...method, responseSerialize: oncePerObject(method.responseSerialize) };
}
