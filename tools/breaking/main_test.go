package main

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

const protoPath = "api/dlm/v1/dlm.proto"

// Each case edits the daemon's real protocol.
func TestProtoChanges(t *testing.T) {
	data, err := os.ReadFile("../../" + protoPath)
	if err != nil {
		t.Fatal(err)
	}
	source := string(data)
	release := compile(t, source)
	for _, c := range []struct{ name, from, to, broken string }{
		{"new field", "string label = 5;", "string label = 5; bool added = 99;", ""},
		{"new enum value", "MODE_SHARED = 2;", "MODE_SHARED = 2; MODE_ADDED = 99;", ""},
		{"new method", "service LockService {", "service LockService { rpc Added(GetRequest) returns (GetResponse);", ""},
		{"field number", "string label = 5;", "string label = 99;", "TryLockRequest.label: changed"},
		{"field name", "string label = 5;", "string tag = 5;", "TryLockRequest.label: removed"},
		{"reserved field", "string label = 5;", "reserved 5;", "TryLockRequest.label: removed"},
		{"JSON name", "string label = 5;", `string label = 5 [json_name = "tag"];`, "TryLockRequest.label: changed"},
		{"scalar type", "string label = 5;", "bytes label = 5;", "TryLockRequest.label: changed"},
		{"message type", "KeyInfo lock = 1;", "Holder lock = 1;", "GetResponse.lock: changed"},
		{"enum type", "Mode mode = 3;", "Reason mode = 3;", "TryLockRequest.mode: changed"},
		{"cardinality", "string label = 5;", "repeated string label = 5;", "TryLockRequest.label: changed"},
		{"presence", "string label = 5;", "optional string label = 5;", "TryLockRequest.label: changed"},
		{"oneof", "string label = 5;", "oneof added { string label = 5; }", "TryLockRequest.label: changed"},
		{"enum number", "MODE_SHARED = 2;", "MODE_SHARED = 99;", "MODE_SHARED: changed"},
		{"enum name", "KIND_WAKE = 3;", "KIND_POLL = 3;", "Event.KIND_WAKE: removed"},
		{"method name", "rpc Get(", "rpc Read(", "LockService.Get: removed"},
		{"request type", "rpc Get(GetRequest)", "rpc Get(ListRequest)", "LockService.Get: changed"},
		{"request stream", "rpc Get(GetRequest)", "rpc Get(stream GetRequest)", "LockService.Get: changed"},
		{"response stream", "(stream ListenResponse)", "(ListenResponse)", "DriverService.Listen: changed"},
		{"service name", "service LockService", "service Locks", "LockService: removed"},
		{"package", "package dlm.v1;", "package dlm.v2;", "dlm.v1.Claim: removed"},
		{"Go package", ";dlmv1", ";api", "dlm.proto: changed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if !strings.Contains(source, c.from) {
				t.Fatalf("%s lacks %q", protoPath, c.from)
			}
			expect(t, release.brokenBy(compile(t, strings.Replace(source, c.from, c.to, 1))), c.broken)
		})
	}
}

func compile(t *testing.T, source string) protoAPI {
	t.Helper()
	api, err := loadProto(fstest.MapFS{protoPath: {Data: []byte(source)}})
	if err != nil {
		t.Fatal(err)
	}
	return api
}

func TestGoChanges(t *testing.T) {
	t.Setenv("GOWORK", "off")
	build := func(public, other string) goAPI {
		dir := t.TempDir()
		err := os.CopyFS(dir, fstest.MapFS{
			"go.mod":            {Data: []byte("module example.com/m\ngo 1.26")},
			"m.go":              {Data: []byte("package m\n" + public)},
			other + "/other.go": {Data: []byte("package other")},
		})
		if err != nil {
			t.Fatal(err)
		}
		api, err := loadGo(dir)
		if err != nil {
			t.Fatal(err)
		}
		return api
	}
	first, second := build("func F() {}", "internal"), build("func F() {}; func G() {}", "other")
	expect(t, first.brokenBy(second), "")
	expect(t, second.brokenBy(first), "example.com/m: G: removed")
	expect(t, second.brokenBy(first), "example.com/m/other: removed")
}

// expect requires a change that contains want, or none if want is empty.
func expect(t *testing.T, changes []string, want string) {
	t.Helper()
	if found := slices.ContainsFunc(changes, func(c string) bool { return strings.Contains(c, want) }); found != (want != "") {
		t.Errorf("got the breaking changes %q, want %q", changes, want)
	}
}
