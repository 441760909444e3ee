// `node --import taskmesh/typescript worker.ts` runs TypeScript on a Node.js version without native support.
import { loadTypescript } from "./load-typescript.js";

loadTypescript();
