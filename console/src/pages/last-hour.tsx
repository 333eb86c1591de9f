// A service's measures, and small plots of their last hour.

import type { Schema, Service } from "../api/types";
import { duration, percent, rate } from "../ui/format";
import type { Tone } from "../ui/text";

type Sample = Schema<"Service.Sample">;

const MINUTES = 60;
const MINUTE_MS = 60_000;
/** The least height of a bar, as a share of the plot's, so that one unserved shard of thousands is visible. */
const HEIGHT_MIN = 0.08;

export interface Measure {
  title: string;
  of: (sample: Pick<Sample, "served" | "traffic">) => number | undefined;
  format: (value: number) => string;
  tone: Tone;
}

export const SERVED: Measure = { title: "Keys served", of: ({ served }) => served, format: percent, tone: "good" };

export const MEASURES: Measure[] = [
  SERVED,
  { title: "Requests", of: ({ traffic }) => traffic?.requestsPerSecond, format: rate, tone: "busy" },
  {
    title: "Errors",
    of: ({ traffic }) => (traffic?.requestsPerSecond ? traffic.errorsPerSecond / traffic.requestsPerSecond : undefined),
    format: percent,
    tone: "bad",
  },
  {
    title: "Latency p99",
    of: ({ traffic }) => (traffic?.latencyP99 ? Number.parseFloat(traffic.latencyP99) : undefined),
    format: duration,
    tone: "busy",
  },
];

export function formatted({ of, format }: Measure, sample: Parameters<Measure["of"]>[0]): string | undefined {
  const value = of(sample);
  return value === undefined ? undefined : format(value);
}

/** Returns the extreme of the last hour and the present, as text. */
export function extremeOf(measure: Measure, service: Service): string {
  const values = [...service.lastHour, service].flatMap((sample) => measure.of(sample) ?? []);
  if (!values.length) return "Last hour: no data";
  const [word, value] = measure === SERVED ? ["lowest", Math.min(...values)] : ["highest", Math.max(...values)];
  return `Last hour: ${word} ${measure.format(value).replaceAll(" ", "\u00a0")}`;
}

/** Draws a bar for each minute. The newest sample is at the right edge, since the browser's clock may be wrong. */
export function HourPlot({ measure, service }: { measure: Measure; service: Service }) {
  const samples = service.lastHour;
  const end = Date.parse(samples.at(-1)?.at ?? "");
  const points = samples.flatMap((sample) => {
    const [x, value] = [MINUTES - 1 - Math.round((end - Date.parse(sample.at)) / MINUTE_MS), measure.of(sample)];
    return value === undefined ? [] : { x, value };
  });
  const top = measure === SERVED ? 1 : Math.max(...points.map(({ value }) => value)) || 1;
  const bars = (from: 0 | 1, heightOf: (share: number) => number) =>
    points
      .map(({ x, value }) => ({ x, height: heightOf(value / top) }))
      .map(({ x, height }) =>
        height > 0 ? `M${x} ${from}h.8V${Math.abs(from - Math.max(height, HEIGHT_MIN))}H${x}z` : "",
      )
      .join("");
  return (
    <svg
      class="hour"
      viewBox={`0 0 ${MINUTES} 1`}
      preserveAspectRatio="none"
      role="img"
      aria-label={`${measure.title}. ${extremeOf(measure, service)}`}
    >
      <path class="known" d={points.map(({ x }) => `M${x} 0h1V1H${x}z`).join("")} />
      <path class={measure.tone} d={bars(1, (share) => share)} />
      {measure === SERVED && (
        <path class={service.health === "stopped" ? "quiet" : "bad"} d={bars(0, (share) => 1 - share)} />
      )}
    </svg>
  );
}
