// Notes what ends this host before it does: what was said is not to be lost, nor whose fault the end is.
import { isOwnProcess } from "../attempts/own-process.js";
import type { HandlerHost } from "./handler-host.js";

type Exit = (code?: number | string | null) => never;

/** Call it before the user's module is loaded. */
export function watchForTheEnd(host: HandlerHost, exit: Exit): void {
  const fallen = (error: unknown, origin: NodeJS.UncaughtExceptionOrigin): never => {
    const how =
      origin === "unhandledRejection"
        ? "caused an unhandled promise rejection"
        : "threw an uncaught exception";
    host.fall(how, { error });
    return exit(1);
  };
  process.on("uncaughtException", fallen);
  const removeAllListeners = process.removeAllListeners.bind(process);
  process.removeAllListeners = (...events) => {
    removeAllListeners(...events);
    if (!process.listeners("uncaughtException").includes(fallen)) {
      process.on("uncaughtException", fallen);
    }
    return process;
  };
  process.exit = (code) => {
    host.fall(`called process.exit(${code === undefined || code === null ? "" : code})`);
    return exit(code);
  };
  process.abort = () => {
    host.fall("called process.abort()");
    return exit(1);
  };
  const kill = process.kill.bind(process);
  process.kill = (pid, signal) => {
    if (signal === 0 || !isOwnProcess(pid)) return kill(pid, signal);
    host.fall(`called process.kill(${pid}${signal === undefined ? "" : `, ${signal}`})`);
    return exit(1);
  };
}
