package pglock

// writeSettingsSQL is a condition that is always true. For one transaction, it undoes the
// settings with which the application could make a write on its pool unsafe:
//
//   - client_min_messages can hide the warning about an unreplicated commit.
//   - synchronous_commit can let a crash or a failover lose a grant. A session that has
//     lowered it gets the value of the server, the database or the role back. That is the
//     one that Check sees. A value of NULL resets a setting.
const writeSettingsSQL = `set_config('client_min_messages', 'warning', true) <> coalesce(CASE current_setting('synchronous_commit')` +
	` WHEN 'off' THEN set_config('synchronous_commit', NULL, true)` +
	` WHEN 'local' THEN set_config('synchronous_commit', replace(set_config('synchronous_commit', NULL, true), 'off', 'local'), true) END, '')`
