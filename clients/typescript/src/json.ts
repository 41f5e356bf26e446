/**
 * Lets JSON.stringify accept an object that has a bigint. The method is not enumerable, so the object still equals a plain
 * one with the same fields.
 */
export function serializable<T extends object>(value: T): T {
  return Object.defineProperty(value, "toJSON", { value: toJSON, configurable: true, writable: true });
}

/** Writes each bigint as a decimal string, as the daemon's API does. A lock's signal has no JSON form, and is left out. */
function toJSON(this: object): object {
  const fields = Object.entries(this).filter(([, value]) => !(value instanceof AbortSignal));
  return Object.fromEntries(fields.map(([name, value]) => [name, typeof value === "bigint" ? String(value) : value]));
}
