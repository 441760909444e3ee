// Formats a failure for the terminal.
import type { Failure } from "../check/verdict.js";
import type { Exercise } from "../exercises.js";
import { excerpt } from "./excerpt.js";
import { stepText, timeText } from "./step-text.js";

const TIME_COLUMN = 8;
const LEGEND: readonly (readonly [RegExp, string])[] = [
  [/task-\d+@/, "task-1@2 is an entry of term 2"],
  [/ t\d/, "t3 is term 3"],
  [/[ =]\d+@/, "7@2 is entry 7 of term 2"],
  [/ no \d+, try/, '"no 5, try 3@1" rejects entry 5 and suggests 3@1'],
];

export function report(exercise: Exercise, { property, detail, steps }: Failure): string {
  const sections = [`FAILED: ${property.name}\n${property.meaning}`, indent(detail)];
  const shown = excerpt(steps, exercise.relevant);
  if (shown.length > 1) {
    const trace = shown
      .map((step) =>
        `${timeText(step).padStart(TIME_COLUMN)}  ${stepText(step)}`.replaceAll(
          "\n",
          `\n${" ".repeat(TIME_COLUMN + 2)}`,
        ),
      )
      .join("\n");
    const legend = LEGEND.filter(([pattern]) => pattern.test(trace)).map(([, text]) => text);
    sections.push(
      `Trace (${[`${shown.length} of ${steps.length} steps`, ...legend].join("; ")}):\n${indent(trace)}`,
    );
  }
  return sections.join("\n\n");
}

function indent(text: string): string {
  return text.replace(/^(?=.)/gm, "  ");
}
