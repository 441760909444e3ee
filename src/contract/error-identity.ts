// Makes `instanceof` work across copies of an error class. One process can hold several: a node's
// handler host, the `taskmesh` package, the `taskmesh-sdk` package and an application's bundle.

type ErrorClass = abstract new (...args: never[]) => Error;

/** Each class recognizes instances of every class that is registered under the same key. */
export function shareErrorIdentity(classes: Readonly<Record<string, ErrorClass>>): void {
  for (const [name, errorClass] of Object.entries(classes)) {
    // Stored step errors name their class, and an application's minifier renames it.
    Object.defineProperty(errorClass, "name", { value: name });
    const brand = Symbol.for(`taskmesh.${name}`);
    Object.defineProperty(errorClass.prototype, brand, { value: true });
    Object.defineProperty(errorClass, Symbol.hasInstance, {
      value(this: ErrorClass, value: unknown): boolean {
        // An application's subclass inherits this method, but must match only its own instances.
        if (this !== errorClass) return Function.prototype[Symbol.hasInstance].call(this, value);
        return typeof value === "object" && value !== null && brand in value;
      },
    });
  }
}
