// Ranks the site's pages for a question. MiniSearch scores each section with BM25, and a section need not contain
// every word.
import { SYNONYMS } from "./synonyms.js";
import MiniSearch from "./vendor/minisearch.js";
import { stemmer } from "./vendor/stemmer.js";

const STOP_WORDS = new Set(
  `a about after again all also am an and any anything are as at be been before between but by can cannot could did do does
  doesn don each even every everything for from get go goes got had happen happens has have here how i if in into is isn it
  its just keeps know let like ll m make many may me might more most much must my need no not now of on one only or other our
  own please re really s same say says see should so some someone something still t take tell than that the their them then
  there these they this to too us use used using ve very want was way we were what when where which while who why will with
  won would you your`.split(/\s+/),
);

// The weight of a match in each field of a section. The first three fields describe its page.
const BOOSTS = { pageTitle: 1, navigation: 1, summary: 0.5, heading: 1.5, text: 1 };

// The reference repeats the words of every guide, and the generated pages mention everything.
function pageWeight(page) {
  if (/reference\/cli|CHANGELOG|RESULTS/.test(page)) return 0.5;
  if (page.includes("reference/")) return 0.8;
  return 1;
}

const tokenize = (text) => text.toLowerCase().match(/[\p{L}\p{N}]+/gu) ?? [];
const toTerm = (word) => (STOP_WORDS.has(word) ? null : stemmer(word));
const pageOf = (location) => location.split("#")[0];

const synonyms = new Map(Object.entries(SYNONYMS).map(([term, words]) => [stemmer(term), tokenize(words).map(toTerm)]));

// indexTerms returns the terms under which a word of a page is found.
function indexTerms(word) {
  const term = toTerm(word);
  return term ? [term, ...(synonyms.get(term) ?? [])] : [];
}

// createIndex takes the items of Zensical's search.json, with plain text instead of HTML.
export function createIndex(sections) {
  const index = new MiniSearch({
    fields: Object.keys(BOOSTS),
    storeFields: ["pageTitle", "heading", "text"],
    tokenize,
    processTerm: indexTerms,
    searchOptions: { processTerm: toTerm, boost: BOOSTS, weights: { prefix: 0.2, fuzzy: 0.5 } },
  });

  for (const own of Map.groupBy(sections, (section) => pageOf(section.location)).values()) {
    const [top] = own;
    const summary = top.text.split(". ", 2).join(" ");
    for (const section of own) {
      index.add({
        id: section.location,
        pageTitle: top.title,
        navigation: `${top.path.at(-1)} ${top.location.split("/").at(-2) ?? ""}`,
        summary,
        heading: section === top ? "" : section.title,
        text: section.text,
      });
    }
  }
  return index;
}

// search returns the best section of each matching page, starting with the best page.
export function search(index, question) {
  const words = tokenize(question);
  const queries = words.map((word, i) => {
    const isUnknown = index.search(word).length === 0;
    const mayBeIncomplete = i === words.length - 1;
    return { queries: [word], prefix: mayBeIncomplete, fuzzy: isUnknown && word.length > 5 && 0.2 };
  });
  const sections = index.search({ queries });

  const pages = [];
  for (const [page, [best, second]] of Map.groupBy(sections, (section) => pageOf(section.id))) {
    const score = best.score + 0.3 * (second?.score ?? 0);
    pages.push({ ...best, score: score * pageWeight(page) });
  }
  return pages.sort((a, b) => b.score - a.score);
}

// excerpt returns the words of a result from shortly before its first match, each with whether it matches.
export function excerpt(result, length) {
  const words = result.text.split(/\s+/).map((text) => ({
    text,
    matches: tokenize(text).flatMap(indexTerms).some((term) => result.terms.includes(term)),
  }));
  const start = Math.max(0, words.findIndex((word) => word.matches) - 5);
  return words.slice(start, start + length);
}
