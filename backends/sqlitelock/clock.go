package sqlitelock

// clock is the time that leases are measured by: it goes on while the machine
// sleeps, and nobody can set it. It begins anew when the machine boots, so its
// readings mean something only together with the name of the boot.
type clock struct {
	boot string
	now  func() (int64, error) // nanoseconds, above 0
}
