// The dialog of every action: inputs, dry run, reason, confirmation, and the equivalent command.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { address, href, navigate } from "../state/router";
import { useStore } from "../state/store";
import { SelectField, TextField } from "../ui/fields";
import { Notice, ProblemNotice } from "../ui/layout";
import { announce } from "../ui/toast";
import { type Action, commandOf, type Field, requestOf, type Values } from "./action";
import { openAction } from "./buttons";
import { Checks, Outcome } from "./preview";
import { useDryRun, useMutation } from "./submission";

const STAGED = 202;

export function ActionDialog() {
  const action = useStore(openAction);
  useEffect(() => {
    const close = () => openAction.set(undefined);
    const unsubscribe = address.subscribe(close);
    return () => {
      unsubscribe();
      close();
    };
  }, []);
  return action ? <Dialog action={action} /> : null;
}

function Dialog({ action }: { action: Action }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const close = () => dialog.current?.close();
  const onDone = (status: number, id: string) => {
    close();
    announce(`${action.label} ${action.subject}: ${status === STAGED ? "waits for approval" : "accepted"}`);
    if (status === STAGED) navigate(href(["approvals", id]));
    else if (action.makesPlan) navigate(href(["plans", id]));
    else if (action.nextPage) navigate(href(action.nextPage));
  };
  return (
    <dialog ref={dialog} aria-labelledby="action-title" onClose={() => openAction.set(undefined)}>
      <Form action={action} onDone={onDone} onClose={close} />
    </dialog>
  );
}

interface FormProps {
  action: Action;
  onDone: (status: number, id: string) => void;
  onClose: () => void;
}

function Form({ action, onDone, onClose }: FormProps) {
  const fields = action.fields ?? [];
  const [typed, setTyped] = useState<Values>(Object.fromEntries(fields.map((it) => [it.name, it.initial ?? ""])));
  const [ifMatch, setIfMatch] = useState(action.etag ?? "");
  const [round, setRound] = useState(0);
  const mutation = useMutation(onDone, (error) => {
    // The user may have closed the dialog before the response came.
    if (openAction.value !== action) announce(`${action.label} ${action.subject}: ${error.message}`);
  });
  const bind = (name: string) => ({
    value: typed[name] ?? "",
    onChange: (value: string) => {
      setTyped((before) => ({ ...before, [name]: value }));
      mutation.clear();
    },
  });

  const values = Object.fromEntries(Object.entries(typed).map(([name, value]) => [name, value.trim()]));
  const base = { reason: values.reason ?? "", ticket: values.ticket ?? "", confirm: "", ifMatch };
  const isFilled = fields.every(({ name, isRequired }) => !isRequired || values[name]);
  const dryRun = useDryRun(isFilled ? requestOf(action, values, { ...base, dryRun: true }) : undefined, round);
  const error = mutation.error ?? dryRun.error;
  const preview = dryRun.response?.preview ?? dryRun.error?.problem.preview;
  const toConfirm = preview?.confirm ?? "";
  const terms = { ...base, confirm: toConfirm && (values.confirm ?? "") };
  const isUnsettled = mutation.unsettledKey !== undefined;
  const hasPassed = dryRun.isCurrent && !error && terms.confirm === toConfirm;
  const maySend = !mutation.isSending && (isUnsettled || hasPassed);

  const checkAgain = () => {
    if (error?.problem.code === "etag_mismatch") setIfMatch(error.problem.currentEtag ?? ifMatch);
    mutation.clear();
    setRound(round + 1);
  };
  const submit = (event: Event) => {
    event.preventDefault();
    if (maySend) mutation.send((idempotencyKey) => requestOf(action, values, { ...terms, idempotencyKey }));
  };
  const label = preview?.needsApproval && !action.name.endsWith(".approve") ? "Request approval" : action.label;
  const isLocked = isUnsettled || mutation.isSending;

  return (
    <form onSubmit={submit}>
      <div class="dialog-body">
        {/* The heading takes the focus, so that a phone's keyboard does not cover the dry run. */}
        <h2 id="action-title" tabIndex={-1} autofocus>
          {action.label} <bdi>{action.subject}</bdi>
        </h2>
        <p>{action.explanation}</p>
        <fieldset disabled={isLocked} hidden={!fields.length}>
          {fields.map((field) => (
            <Input key={field.name} field={field} {...bind(field.name)} />
          ))}
        </fieldset>
        <div class="dry-run" aria-live="polite" aria-busy={isFilled && !dryRun.isCurrent}>
          {error && <ProblemNotice problem={error.problem} />}
          {isUnsettled && <Notice tone="warn">The change may have been applied. A retry cannot apply it twice.</Notice>}
          {error && !isUnsettled && (
            <button type="button" onClick={checkAgain}>
              Check again
            </button>
          )}
          {!error && dryRun.response && <Outcome response={dryRun.response} makesPlan={action.makesPlan} />}
          {!error && !dryRun.response && isFilled && <p class="loading">Running the dry run…</p>}
          {preview && <Checks checks={preview.checks} />}
        </div>
        <fieldset disabled={isLocked}>
          <TextField label="Reason" placeholder="for the audit trail" isProse {...bind("reason")} />
          <TextField label="Ticket" {...bind("ticket")} />
          {toConfirm && <TextField label={`Type ${toConfirm} to confirm`} {...bind("confirm")} />}
        </fieldset>
        {isFilled && <Command text={commandOf(action, values, { ...terms, idempotencyKey: mutation.unsettledKey })} />}
      </div>
      <div class="dialog-foot">
        <button type="button" onClick={onClose}>
          Close
        </button>
        <button type="submit" class={action.isDangerous ? "primary danger" : "primary"} disabled={!maySend}>
          {isUnsettled ? "Retry" : label}
        </button>
      </div>
    </form>
  );
}

function Input({ field, ...bound }: { field: Field; value: string; onChange: (value: string) => void }) {
  const { label, options, placeholder } = field;
  if (options) return <SelectField label={label} options={options.map((option) => [option, option])} {...bound} />;
  if (!field.isFlag) return <TextField label={label} placeholder={placeholder} {...bound} />;
  return (
    <label class="flag">
      <input
        type="checkbox"
        checked={bound.value !== ""}
        onChange={(event) => bound.onChange(event.currentTarget.checked ? "true" : "")}
      />
      {label}
    </label>
  );
}

function Command({ text }: { text: string }) {
  const [copied, setCopied] = useState("");
  const code = useRef<HTMLElement>(null);
  // If the browser denies the clipboard, the selection lets the user copy by hand.
  const select = () => code.current && getSelection()?.selectAllChildren(code.current);
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(text), select);
  return (
    <div class="command">
      <code ref={code}>{text}</code>
      <button type="button" onClick={copy} aria-live="polite">
        {copied === text ? "Copied" : "Copy"}
      </button>
    </div>
  );
}
