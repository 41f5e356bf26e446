package doctor

import "testing"

func TestOlder(t *testing.T) {
	for version, want := range map[string]bool{"3.5.9": true, "3.5": true, "": true, "3.5.13": false, "3.5.13+ent": false, "3.10.0-rc1": false} {
		if got := Older(version, "3.5.13"); got != want {
			t.Errorf("Older(%q, 3.5.13) = %v", version, got)
		}
	}
}
