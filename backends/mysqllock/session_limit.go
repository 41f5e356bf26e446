package mysqllock

// The kept connection must not count against the application's SetMaxOpenConns. An application
// that needs all its connections under a lock would wait for the lock's own release.
// database/sql cannot open a connection outside a pool, so the limit is raised meanwhile.

// raiseLimit makes room for the kept connection, also after the application has set a new
// limit. The mutex is held.
func (r *reserve) raiseLimit() {
	limit := r.db.Stats().MaxOpenConnections
	if r.private || limit == 0 || limit == r.raisedTo {
		return
	}
	r.raisedTo = limit + 1
	r.db.SetMaxOpenConns(r.raisedTo)
	if r.db.Stats().InUse >= limit {
		r.tasks.Go(r.warm) // the pool opens no connection for a caller that is already waiting
	}
}

// restoreLimit undoes raiseLimit, unless the application has set a new limit. The mutex is held.
func (r *reserve) restoreLimit() {
	if r.raisedTo != 0 && r.db.Stats().MaxOpenConnections == r.raisedTo {
		r.db.SetMaxOpenConns(r.raisedTo - 1)
	}
	r.raisedTo = 0
}
