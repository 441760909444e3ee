// `node --import taskmesh/typescript worker.ts`: runs TypeScript on a Node.js that does not do so by itself.
import { loadTypescript } from "./load-typescript.js";

loadTypescript();
