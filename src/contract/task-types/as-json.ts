// The type that a receiver gets for a value that was sent as JSON.

type Json =
  string | number | boolean | null | undefined | readonly Json[] | { readonly [key: string]: Json };

type Method = (...parameters: never[]) => unknown;

/** The type of a value after a JSON round trip, in which a `Date` becomes a string and a class loses its methods. */
export type AsJson<Value> = Value extends Json
  ? Value
  : Value extends { toJSON(): infer Converted }
    ? AsJson<Converted>
    : Value extends readonly unknown[]
      ? { [Index in keyof Value]: AsJson<Value[Index]> }
      : Value extends object
        ? {
            [
              Key in keyof Value as unknown extends Value[Key]
                ? Key
                : Value[Key] extends Method
                  ? never
                  : Key
            ]: AsJson<Value[Key]>;
          }
        : Value;
