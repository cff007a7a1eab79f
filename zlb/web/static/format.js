export const UNKNOWN = "–";
const PREFIXES = ["k", "M", "G", "T", "P", "E"];
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

/** @param {number | string | null} value */
export function count(value) {
  if (value === null) return UNKNOWN;
  let scaled = Number(value);
  if (scaled < 999.5) return scaled.toFixed(0);
  for (const prefix of PREFIXES) {
    scaled /= 1000;
    if (scaled < 999.5) return `${scaled.toPrecision(3)}\u00a0${prefix}`;
  }
  return Number(value).toExponential(2);
}

/** @param {number | null} perSecond */
export const rate = (perSecond) => (perSecond === null ? UNKNOWN : `${count(perSecond)}/s`);

/**
 * Rounds down, so that 100% means all.
 * @param {number | null} share
 */
export function percent(share, digits = 0) {
  if (share === null || !Number.isFinite(share)) return UNKNOWN;
  return share === 1 ? "100%" : `${(Math.floor(share * 10 ** (2 + digits)) / 10 ** digits).toFixed(digits)}%`;
}

/** @param {number | null} seconds */
export function duration(seconds) {
  if (seconds === null) return UNKNOWN;
  if (seconds < 100) return `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`;
  if (seconds < 6000) return `${(seconds / 60).toFixed(0)} min`;
  const days = seconds / 86_400;
  if (days < 2) return `${(days * 24).toFixed(1)} h`;
  return days < 730 ? `${days.toFixed(0)} days` : `${count(days / 365)} years`;
}

/** @param {number} seconds since 1970 */
export const time = (seconds) => CLOCK.format(seconds * 1000);

/** @param {number} satoshis */
export const bitcoin = (satoshis) => (satoshis / 1e8).toFixed(8);
