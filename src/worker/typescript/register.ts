// Node.js runs TypeScript itself. This module only keeps `node --import taskmesh/typescript` a valid command.
export {};
