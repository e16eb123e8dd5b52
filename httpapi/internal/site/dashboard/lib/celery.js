// The arguments of a task that Celery has sent. They have the names of the function's parameters, and one more has
// the rest of the message: its links, headers and state.

const key = "$celery";

// splitArguments returns the arguments that people want to see, and the rest of the message, if there is one.
// isComplete is false if the arguments are not those of the function, so that a form cannot send them again.
export function splitArguments(all) {
  const message = all?.[key];
  if (typeof message !== "object" || message === null) return { args: all, isComplete: true };
  const { args, kwargs, body } = message;
  if (body) return { args: {}, message, isEncoded: true };
  if (args || kwargs) return { args: { args, kwargs }, message };
  return { args: Object.fromEntries(Object.entries(all).filter(([name]) => name !== key)), message, isComplete: true };
}

// withoutMessage removes the message from the beginning of the arguments as text. It comes last. The result is null
// if the arguments are encoded.
export function withoutMessage(text) {
  const found = /(^\{|,) ?"\$celery": ?\{(?:"(body|args)")?/.exec(text);
  if (!found || found[2] === "args") return text;
  return found[2] === "body" ? null : (text.slice(0, found.index) || "{") + "}";
}

// progressData returns what a task has reported. For Celery, that is the meta of update_state.
export const progressData = (data) => (data?.[key] ? data[key].result?.value : data) ?? null;
