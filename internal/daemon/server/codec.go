package server

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
)

// strictJSON is a Connect codec that refuses unknown fields: a misspelt "token"
// must not turn one forced release into the release of all holders.
type strictJSON string

func (c strictJSON) Name() string { return string(c) }

func (strictJSON) Marshal(message any) ([]byte, error) {
	_, renewal := message.(*dlmv1.ExtendResponse) // that of one lock has no empty "results"
	return protojson.MarshalOptions{EmitDefaultValues: !renewal}.Marshal(message.(proto.Message))
}

func (strictJSON) Unmarshal(data []byte, message any) error {
	if len(data) == 0 {
		return errors.New("the body is empty; send a JSON object")
	}
	err := protojson.Unmarshal(bytes.TrimPrefix(data, []byte("\uFEFF")), message.(proto.Message))
	if err != nil && (strings.Contains(err.Error(), "Duration") || strings.Contains(err.Error(), "unexpected token")) {
		return fmt.Errorf(`%w (write durations in seconds, such as "90s")`, err)
	}
	return err
}
