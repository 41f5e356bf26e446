import assert from "node:assert/strict";
import { test } from "node:test";
import { systemClock } from "../src/clock";

test("the clock counts a suspend, and ignores the wall clock", (t) => {
  let [awake, asleep, wall, fired] = [0, 0, 1, false];
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(Date, "now", () => wall);
  const clock = systemClock(
    () => awake,
    () => Math.floor((5007 + awake + asleep) / 10) * 10,
  );
  clock.timer(30_000, () => (fired = true));
  for (; awake < 100; awake++, wall += awake % 2 ? 1e6 : -2e6) assert.equal(clock.now(), awake);
  asleep = 60_000;
  wall += asleep;
  assert.equal(clock.now(), 60_090);
  t.mock.timers.tick(249);
  assert.equal(fired, false);
  t.mock.timers.tick(1);
  assert.equal(fired, true);
});

test("a timer beyond the range of setTimeout fires on time", (t) => {
  let [now, fired] = [0, false];
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const armed = t.mock.method(globalThis, "setTimeout");
  systemClock(
    () => now,
    () => 0,
  ).timer(2 ** 33, () => (fired = true));
  now = 2 ** 33 - 7;
  t.mock.timers.tick(250);
  assert.deepEqual([fired, armed.mock.calls.map((call) => call.arguments[1])], [false, [250, 7]]);
  now += 7;
  t.mock.timers.tick(7);
  assert.equal(fired, true);
  armed.mock.restore();
});
