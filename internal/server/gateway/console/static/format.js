// Formatting of numbers, times, sizes and binary data.

const numbers = new Intl.NumberFormat('en');
const short = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });

export const count = (n) => numbers.format(Number(n));

// rounded has three significant digits, but never rounds the whole part.
const rounded = (n) => (n >= 1000 ? count(Math.round(n)) : short.format(n));

// plural returns a count with its noun: "1 bucket", "8 buckets".
export const plural = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? '' : 's'}`;

// sentence capitalizes an error message and ends it with a period.
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? '' : '.'}`;

const escapes = { '\x07': '\\a', '\b': '\\b', '\f': '\\f', '\n': '\\n', '\r': '\\r', '\t': '\\t', '\v': '\\v' };

function escaped(character) {
  const code = character.codePointAt(0);
  const [prefix, digits] = code < 0x80 ? ['x', 2] : code < 0x10000 ? ['u', 4] : ['U', 8];
  return escapes[character] ?? `\\${prefix}${code.toString(16).padStart(digits, '0')}`;
}

const unprintable = /\r\n|[^\p{L}\p{M}\p{N}\p{P}\p{S} ]/gu;

// isSpelling reports whether the character at an index is a joiner within a word of a script that needs one, such as the
// half-space of Persian. There, it changes the shape of the letters, so it hides nothing.
const joiningScript = /[\p{scx=Arabic}\p{scx=Syriac}\p{scx=Devanagari}\p{scx=Bengali}\p{scx=Malayalam}\p{scx=Sinhala}]/u;
const isSpelling = (text, i) => /[\u200c\u200d]/.test(text[i]) && [text[i - 1], text[i + 1]].every((c) => joiningScript.test(c ?? ''));

// printable escapes control, bidirectional and other unprintable characters as the CLI does.
// Otherwise, one name could be made to look like another. If multiline is true, it keeps line breaks
// and tabs.
export const printable = (text, multiline) => text.replace(unprintable,
  (found, i) => ((multiline && /[\n\t]/.test(found)) || isSpelling(text, i) ? found : Array.from(found, escaped).join('')));

// exactName escapes the leading, trailing and repeated spaces of a name, which a browser would hide.
export const exactName = (name) => name.replace(/^ +| +$| {2,}/g, (spaces) => escaped(' ').repeat(spaces.length));

// shellWord quotes a word as package shellquote does.
function shellWord(word) {
  if (word.match(unprintable) || word.includes('\ufffd')) return 'UNPRINTABLE_NAME';
  if (!/^[\w@%+=:,./-]+$/.test(word)) return `'${word.replaceAll("'", `'"'"'`)}'`;
  return word.startsWith('=') ? `\\${word}` : word;
}

// staveCommand returns a command line that is safe to paste into a shell. No argument is taken for a flag.
// The subcommand may include flags.
export function staveCommand(subcommand, args) {
  const separator = args.some((arg) => arg.startsWith('-')) ? ['--'] : [];
  return ['stave', subcommand, ...separator, ...args.map(shellWord)].join(' ');
}

// rate formats a number per second.
export const rate = (n) => `${rounded(n)}/s`;

export function bytes(n) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const i = Math.max(0, Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, n)) / 10)));
  return `${rounded(n / 2 ** (10 * i))} ${units[i]}`;
}

// span formats a duration in its largest unit.
export function span(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  for (const [size, unit] of [[864e5, 'd'], [36e5, 'h'], [6e4, 'min']]) {
    if (ms >= size) return `${Math.floor(ms / size)} ${unit}`;
  }
  return `${(ms / 1000).toFixed(ms < 10_000 ? 1 : 0)} s`;
}

const two = (n) => String(n).padStart(2, '0');

// clock returns the local time of day.
export function clock(ms) {
  const d = new Date(Number(ms));
  return `${two(d.getHours())}:${two(d.getMinutes())}:${two(d.getSeconds())}`;
}

// moment returns the local date and time.
export function moment(ms) {
  const d = new Date(Number(ms));
  return `${d.getFullYear()}-${two(d.getMonth() + 1)}-${two(d.getDate())} ${clock(ms)}`;
}

// readableText decodes UTF-8, and returns null for binary data. Partial data may stop within a character.
export function readableText(data, partial) {
  try {
    const decoded = new TextDecoder('utf-8', { fatal: true }).decode(data, { stream: partial });
    return /[\0-\x08\x0e-\x1f]/.test(decoded) ? null : decoded;
  } catch {
    return null;
  }
}

export const hexDump = (data) => Array.from(data, (b, i) => b.toString(16).padStart(2, '0') + (i % 16 === 15 ? '\n' : ' ')).join('');
