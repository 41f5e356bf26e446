// Package stop decides when dlm run stops its command. It does no I/O and reads no
// clock: callers report events with their time and carry out the results.
//
// There is one state machine for each of the two processes involved:
//
//	lock events ──> Planner ──Schedule──> Enforcer ──> SIGTERM, SIGKILL
//	                (dlm)                 (supervisor)
//
// The [Planner] turns the lock's deadline, its loss and --max-hold into a [Schedule],
// and records why the command was stopped. The [Enforcer] turns the latest schedule
// into signals. It needs no further input, so it also works while dlm is suspended.
// If it has not finished at [Schedule.Fallback], dlm kills the command itself.
package stop
