package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// The usage of the flags that dlm serve and dlm cluster restore share.
const (
	TokenFloorUsage = "for a restore, a `number` above every token that a resource has seen"
	GrantDelayUsage = "for a restore, how long old leases can still run (default the old max-ttl)"
)

// Overrides are the operator's statements about the old cluster.
type Overrides struct {
	TokenFloor int64
	GrantDelay time.Duration
}

// Apply changes a backup by the overrides that are set in flags.
func (o Overrides) Apply(b raftlock.Backup, flags *pflag.FlagSet) raftlock.Backup {
	b.TokenFloor = max(b.TokenFloor, o.TokenFloor)
	if flags.Changed("grant-delay") {
		b.GrantDelay, b.Source.LongestLease = o.GrantDelay, 0 // so that no node raises it
	}
	return b
}

func (c *Config) defineRestoreFlags(f *pflag.FlagSet) {
	f.StringVar(&c.restoreFile, "restore", "", "snapshot `file` that a new cluster starts from")
	f.Int64Var(&c.overrides.TokenFloor, "token-floor", 0, TokenFloorUsage)
	f.DurationVar(&c.overrides.GrantDelay, "grant-delay", 0, GrantDelayUsage)
}

// loadRestore sets the backup, unless the node has applied one and the file is gone.
func (c *Config) loadRestore() error {
	if c.overrides.TokenFloor < 0 {
		return errors.New("token-floor must not be negative")
	}
	var backup raftlock.Backup
	var err error
	if c.restoreFile != "" {
		backup, err = ReadBackupFile(c.restoreFile)
	} else if c.Flags.Changed("token-floor") && !c.Flags.Changed("grant-delay") {
		return errors.New("token-floor needs restore, or else grant-delay: the longest TTL that the old cluster granted")
	}
	if err == nil {
		backup = c.overrides.Apply(backup, c.Flags)
		c.raft.Restore, err = &backup, backup.CheckClock()
	}
	if err == nil {
		return nil
	}
	if restored, _ := raftlock.WasRestored(c.raft.Dir); restored {
		return nil
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w; a node that joins a running cluster needs no restore", err)
	}
	return fmt.Errorf("restore: %w", err)
}

// RestoreRequest converts a backup for the API.
func RestoreRequest(b raftlock.Backup) *dlmv1.RestoreRequest {
	source := &dlmv1.BackupSource{LastToken: b.Source.LastToken, LongestLease: durationpb.New(b.Source.LongestLease)}
	if !b.Source.Taken.IsZero() {
		source.Taken = timestamppb.New(b.Source.Taken)
	}
	return &dlmv1.RestoreRequest{TokenFloor: b.TokenFloor, GrantDelay: durationpb.New(b.GrantDelay), Source: source}
}

func (s clusterService) Restore(ctx context.Context, req *dlmv1.RestoreRequest) (*dlmv1.RestoreResponse, error) {
	if req.ShortenPauseTo != nil {
		return s.shortenPause(ctx, req)
	}
	if req.GrantDelay == nil {
		return nil, apiconv.Invalidf("grant_delay is missing; set it to the longest TTL that the old cluster granted")
	}
	backup := raftlock.Backup{TokenFloor: req.TokenFloor, GrantDelay: req.GrantDelay.AsDuration(), Source: raftlock.BackupSource{
		LastToken: req.Source.GetLastToken(), LongestLease: req.Source.GetLongestLease().AsDuration(),
	}}
	if taken := req.Source.GetTaken(); taken != nil {
		if err := taken.CheckValid(); err != nil {
			return nil, apiconv.Invalidf("source.taken: %v", err)
		}
		backup.Source.Taken = taken.AsTime()
	}
	effect, err := s.node.ApplyBackup(ctx, backup)
	return &dlmv1.RestoreResponse{
		TokenFloor: effect.TokenFloor, GrantDelay: durationpb.New(effect.GrantDelay), GrantsPaused: durationpb.New(effect.GrantsPaused),
	}, err
}

func (s clusterService) shortenPause(ctx context.Context, req *dlmv1.RestoreRequest) (*dlmv1.RestoreResponse, error) {
	if req.TokenFloor != 0 || req.GrantDelay != nil || req.Source != nil {
		return nil, apiconv.Invalidf("shorten_pause_to cannot be combined with other fields")
	}
	remaining := req.ShortenPauseTo.AsDuration()
	before, err := s.node.ShortenPause(ctx, remaining)
	return &dlmv1.RestoreResponse{GrantsPaused: durationpb.New(min(before, remaining)), PausedBefore: durationpb.New(before)}, err
}
