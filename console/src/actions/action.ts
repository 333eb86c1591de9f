// The description of an action, from which both the request and the `mesh` command are made.

import type { Call } from "../api/client";
import type { Path } from "../api/types";

export type Values = Record<string, string>;

export interface Field {
  name: string;
  label: string;
  initial?: string;
  placeholder?: string;
  isRequired?: boolean;
  /** Makes it a choice among these. */
  options?: string[];
  /** Makes it a checkbox. Its value is "true" or empty. */
  isFlag?: boolean;
}

export interface Action {
  /** The API's name for it, such as "peers.drain". */
  name: string;
  label: string;
  /** The record, in the dialog's title. */
  subject: string;
  explanation: string;
  isDangerous?: boolean;
  verb?: "PATCH";
  path: Path;
  params?: object;
  /** The ETag of the record as the user saw it. Absent for records that change by themselves while they run. */
  etag?: string;
  fields?: Field[];
  /** Returns the members of the body, and the arguments of `mesh`. */
  build: (values: Values) => { body?: object; args: string[] };
  /** True if the response is a new plan, which the console then opens. */
  makesPlan?: boolean;
  /** The page that the console opens afterwards, if the action removes its record. */
  nextPage?: string[];
}

/** The inputs that every mutation takes. */
export interface Terms {
  reason: string;
  ticket: string;
  confirm: string;
  ifMatch: string;
  idempotencyKey?: string;
  dryRun?: boolean;
}

export function requestOf(action: Action, values: Values, terms: Terms): Call {
  const { verb = "POST", path, params } = action;
  return { verb, path, params, body: { ...action.build(values).body, ...terms } };
}

/** Returns a flag with its value, or nothing if the value is empty. */
export function flag(name: string, value = ""): string[] {
  if (!value) return [];
  return value.startsWith("-") ? [`--${name}=${value}`] : [`--${name}`, value];
}

function shellWord(word: string): string {
  return /^[\w./:@,+-][\w./:@,+=%-]*$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

export function commandOf(action: Action, values: Values, terms: Terms): string {
  const args = [
    ...action.build(values).args,
    ...flag("confirm", terms.confirm),
    ...flag("reason", terms.reason),
    ...flag("ticket", terms.ticket),
    ...flag("if-match", terms.ifMatch),
    ...flag("idempotency-key", terms.idempotencyKey),
  ];
  return ["mesh", ...args.map(shellWord)].join(" ");
}
