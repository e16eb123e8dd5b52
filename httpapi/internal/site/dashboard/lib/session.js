// Keeps the token of the user. All tabs share it, so that links also work in a new tab.

const key = "pytasks.token";
const listeners = new Set();

export const token = () => localStorage.getItem(key) || "";

// signIn keeps a token until it expires.
export function signIn(token) {
  localStorage.setItem(key, token);
  notify();
}

export function signOut() {
  localStorage.removeItem(key);
  notify();
}

// expire forgets a token that the node has refused.
export const expire = signOut;

// onChange calls a function when somebody signs in or out, in any tab.
export const onChange = (f) => listeners.add(f);

const notify = () => listeners.forEach((f) => f());
addEventListener("storage", (event) => { if (event.key === key) notify(); });
