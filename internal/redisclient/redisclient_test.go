package redisclient_test

import (
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/redisclient"
)

type traced struct{ redis.UniversalClient }

type withCache struct {
	cache *redis.Ring
	*redis.Client
}

func TestUnderlying(t *testing.T) {
	t.Parallel()
	single, cluster, ring := new(redis.Client), new(redis.ClusterClient), new(redis.Ring)
	cycle := &traced{}
	cycle.UniversalClient = cycle
	for name, tc := range map[string]struct{ client, want redis.UniversalClient }{
		"nil":                {nil, nil},
		"bare":               {single, single},
		"embedded pointer":   {struct{ *redis.Ring }{ring}, ring},
		"embedded interface": {traced{cluster}, cluster},
		"nested, unexported": {&struct{ traced }{traced{&traced{ring}}}, ring},
		"unrelated field":    {withCache{cache: ring, Client: single}, single},
		"empty wrapper":      {traced{}, nil},
		"cycle":              {cycle, nil},
	} {
		if got := redisclient.Underlying(tc.client); got != tc.want {
			t.Errorf("%s: got %T, want %T", name, got, tc.want)
		}
	}
}
