// Escapes the characters that end a line or change how others are shown, exactly as the commands do.

const HIDDEN = /[\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;
/** @type {Record<string, string>} */
const SHORT_FORMS = { "\t": "\\t", "\n": "\\n", "\r": "\\r" };

/**
 * Writes each non-printing character as an escape, such as `\n` or `\u{202e}`.
 * @param {string} text
 */
export const visible = (text) =>
  text.replace(HIDDEN, (hidden) => SHORT_FORMS[hidden] ?? `\\u{${hidden.codePointAt(0)?.toString(16)}}`);
