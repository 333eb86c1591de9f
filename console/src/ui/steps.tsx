// The steps of an operation, in order.

import type { Operation } from "../api/types";
import { sentence } from "./format";
import { Badge, toneOf } from "./text";

export function Steps({ steps, isPreview }: { steps: Operation["steps"]; isPreview?: boolean }) {
  return (
    <ol class="steps">
      {steps.map(({ name, phase }) => (
        <li key={name}>
          {sentence(name)} {!isPreview && <Badge value={phase} tone={phase === "ACTIVE" ? "busy" : toneOf(phase)} />}
        </li>
      ))}
    </ol>
  );
}
