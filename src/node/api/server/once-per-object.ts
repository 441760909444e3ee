// Memoizes values that are derived from shared objects.

/** Caches the result of `compute` for the lifetime of its argument. Neither may be mutated. */
export function oncePerObject<Source extends object, Result extends object>(
  compute: (source: Source) => Result,
): (source: Source) => Result {
  const cache = new WeakMap<Source, Result>();
  return (source) => {
    const cached = cache.get(source);
    if (cached !== undefined) return cached;
    const result = compute(source);
    cache.set(source, result);
    return result;
  };
}

interface ResponseSerializer<Response> {
  readonly responseSerialize: (response: Response) => Buffer;
}

/** Caches a method's serialized responses for the lifetime of each response, which must not be mutated. */
export function serializedOnce<
  Response extends object,
  Method extends ResponseSerializer<Response>,
>(method: Method & ResponseSerializer<Response>): Method {
  return { ...method, responseSerialize: oncePerObject(method.responseSerialize) };
}
