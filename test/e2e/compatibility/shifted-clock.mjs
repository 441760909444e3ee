// Shifts the date of a Node.js process. As a preload, it applies the offset in CLOCK_OFFSET_MS.

/**
 * @param {number} offsetMs
 * @returns {() => void} restores the clock
 */
export function shiftClock(offsetMs) {
  const RealDate = Date;
  const now = () => RealDate.now() + offsetMs;
  globalThis.Date = new Proxy(RealDate, {
    construct: (target, args, newTarget) =>
      Reflect.construct(target, args.length === 0 ? [now()] : args, newTarget),
    get: (target, name) => (name === "now" ? now : Reflect.get(target, name)),
  });
  const { timeOrigin } = performance;
  Object.defineProperty(performance, "timeOrigin", {
    value: timeOrigin + offsetMs,
    configurable: true,
  });
  return () => {
    globalThis.Date = RealDate;
    Reflect.deleteProperty(performance, "timeOrigin");
  };
}

const offsetMs = process.env["CLOCK_OFFSET_MS"];
if (offsetMs !== undefined) shiftClock(Number(offsetMs));
