// The API's types, generated from the OpenAPI document by scripts/console.sh.

import type { components, paths } from "./generated/openapi";

/** Timestamps, durations and optional scalars, which the server may leave out. */
type OptionalKey =
  | `${string}At`
  | "since"
  | "until"
  | "latencyP99"
  | "waitingSince"
  | "deadline"
  | "timeLeft"
  | "age"
  | "exitCode"
  | "lagEntries"
  | "lastContactMs"
  | "outage";

type IsAlwaysSent<Key, Value> = Key extends OptionalKey
  ? false
  : Value extends string | number | boolean | unknown[]
    ? true
    : string extends keyof Value
      ? true
      : false;

/** OpenAPI marks no member of a response as required, but the server sends scalars, lists and maps even if empty. */
type Complete<T> = T extends (infer Item)[]
  ? Complete<Item>[]
  : T extends object
    ? { [K in keyof T as IsAlwaysSent<K, NonNullable<T[K]>> extends true ? K : never]-?: Complete<T[K]> } & {
        [K in keyof T as IsAlwaysSent<K, NonNullable<T[K]>> extends true ? never : K]?: Complete<T[K]>;
      }
    : T;

export type Schema<Name extends keyof components["schemas"]> = Complete<components["schemas"][Name]>;

export type Approval = Schema<"Approval">;
export type Change = Schema<"AuditRecord.Change">;
export type Operation = Schema<"Operation">;
export type Peer = Schema<"Peer">;
export type Plan = Schema<"RebalancePlan">;
export type Preview = Schema<"Preview">;
export type Service = Schema<"Service">;
export type Serving = Schema<"Serving">;
export type Shard = Schema<"Shard">;
export type Status = Schema<"Status">;

export type Problem = Partial<Omit<Schema<"Problem">, "code" | "detail">> & { code: string; detail: string };

export type Path = keyof paths;

type JsonResponse<Body> = { responses: { 200: { content: { "application/json": Body } } } };

export type Result<P extends Path> = paths[P] extends { get: JsonResponse<infer Body> } ? Complete<Body> : never;

export type Item<P extends Path> = Result<P> extends { items: (infer Element)[] } ? Element : never;

/** The path variables and query parameters of a read. */
export type Params<P extends Path> = paths[P] extends { get: { parameters: { path?: infer V; query?: infer Q } } }
  ? ([V] extends [object] ? V : unknown) & ([Q] extends [object] ? Q : unknown)
  : never;
