// A schedule's path and task template.

/** The task that a schedule submits. Unset fields are null. */
export type Template = Readonly<Record<string, unknown>> & { readonly type: string };

export const schedulePath = (name: string): string => `schedules/${encodeURIComponent(name)}`;

/** Removes unset options. `data` is kept, because null is valid data. */
export function withoutNulls(task: Template): Readonly<Record<string, unknown>> {
  const entries = Object.entries(task).filter(([name, value]) => name === "data" || value !== null);
  return Object.fromEntries(entries);
}
