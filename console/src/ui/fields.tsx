// Labelled form fields.

import { useEffect, useId, useRef, useState } from "preact/hooks";
import { useParam } from "../state/router";
import { sentence, words } from "./format";

export const TYPING_PAUSE_MS = 250;

interface Props {
  label: string;
  value: string;
  onChange: (value: string) => void;
}

type TextProps = Props & { placeholder?: string; isProse?: boolean };

export function TextField({ label, value, onChange, placeholder, isProse = false }: TextProps) {
  return (
    <label class="field">
      <span>{label}</span>
      <input
        type="text"
        value={value}
        placeholder={placeholder}
        autocomplete="off"
        autocapitalize={isProse ? "sentences" : "off"}
        spellcheck={isProse}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </label>
  );
}

/** A text field that reports its trimmed value once the user pauses. */
export function FilterField({ value, onChange, ...field }: TextProps) {
  const [text, setText] = useState(value);
  const timer = useRef<number>(undefined);
  useEffect(() => setText((typed) => (typed.trim() === value ? typed : value)), [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const type = (typed: string) => {
    setText(typed);
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => onChange(typed.trim()), TYPING_PAUSE_MS);
  };
  return <TextField {...field} value={text} onChange={type} />;
}

/** `options` are pairs of value and label. */
export function SelectField({ label, value, onChange, options }: Props & { options: [string, string][] }) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <select id={id} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {options.map(([option, text]) => (
          <option key={option} value={option}>
            {text}
          </option>
        ))}
      </select>
    </div>
  );
}

export function EnumFilter<T extends string>({ values, ...field }: Props & { value: T; values: NoInfer<T>[] }) {
  const options = values.map((value): [string, string] => [value, sentence(words(value))]);
  return <SelectField {...field} options={[["", "Any"], ...options]} />;
}

/** The address holds the time in UTC, so that a link means the same to every reader. */
export function TimeFilter({ label, name }: { label: string; name: string }) {
  const [value, setValue] = useParam(name);
  const date = new Date(value);
  const shifted = new Date(date.getTime() - date.getTimezoneOffset() * 60_000);
  return (
    <label class="field">
      <span>{label} (local time)</span>
      <input
        type="datetime-local"
        defaultValue={shifted.toJSON()?.slice(0, 16) ?? ""}
        onChange={(event) => setValue(new Date(event.currentTarget.value).toJSON() ?? "")}
      />
    </label>
  );
}
