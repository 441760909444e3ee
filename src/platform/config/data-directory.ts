// Keeps the default data directory out of the installed package, which every reinstall deletes.
import { existsSync } from "node:fs";
import path from "node:path";

export interface DataDirectory {
  readonly directory: string;
  readonly warning?: string;
}

/**
 * Chooses `preferred`, unless the only existing mesh is in `legacy`.
 * @param preferred the default, resolved against the working directory
 * @param legacy the default, resolved against the package as release 0.1.0 did
 */
export function chooseDataDirectory(preferred: string, legacy: string): DataDirectory {
  if (preferred === legacy || !holdsMesh(legacy)) return { directory: preferred };
  // A checkout is not reinstalled, so its own mesh is safe where it is.
  if (!isInNodeModules(legacy)) return { directory: holdsMesh(preferred) ? preferred : legacy };
  if (holdsMesh(preferred)) {
    return {
      directory: preferred,
      warning: `using ${preferred}, but ${legacy} also holds a mesh; to open that one, set TASKMESH_DATA=${quoted(legacy)}`,
    };
  }
  // Not moved automatically: a running node may have it open.
  const move = `mkdir -p ${quoted(preferred)} && mv ${quoted(legacy)}/* ${quoted(preferred)}`;
  return {
    directory: legacy,
    warning: `the data in ${legacy} is inside the taskmesh package and is deleted if the package is reinstalled or removed; stop the mesh, then run: ${move}`,
  };
}

/** Accepts an explicitly configured directory, with a warning if a package manager owns it. */
export function checkDataDirectory(directory: string): DataDirectory {
  if (!isInNodeModules(directory)) return { directory };
  return {
    directory,
    warning: `the data directory ${directory} is inside node_modules, which a reinstall deletes; move it and set TASKMESH_DATA or nodes.dataDir`,
  };
}

function isInNodeModules(directory: string): boolean {
  return directory.split(path.sep).includes("node_modules");
}

function holdsMesh(directory: string): boolean {
  return existsSync(path.join(directory, "nodes"));
}

function quoted(text: string): string {
  return `'${text.replaceAll("'", String.raw`'\''`)}'`;
}
