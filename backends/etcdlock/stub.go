package etcdlock

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

const (
	methodRange           = "/etcdserverpb.KV/Range"
	methodPut             = "/etcdserverpb.KV/Put"
	methodDeleteRange     = "/etcdserverpb.KV/DeleteRange"
	methodTxn             = "/etcdserverpb.KV/Txn"
	methodLeaseGrant      = "/etcdserverpb.Lease/LeaseGrant"
	methodLeaseRevoke     = "/etcdserverpb.Lease/LeaseRevoke"
	methodLeaseTimeToLive = "/etcdserverpb.Lease/LeaseTimeToLive"
	methodLeaseKeepAlive  = "/etcdserverpb.Lease/LeaseKeepAlive"
	methodWatch           = "/etcdserverpb.Watch/Watch"
	methodAuthenticate    = "/etcdserverpb.Auth/Authenticate"
	methodStatus          = "/etcdserverpb.Maintenance/Status"
)

// stub sends etcd's requests through a transport or a connection. The generated stubs
// accept those only from version 3.7 of the client, which would raise an application's
// gRPC and OpenTelemetry.
type stub struct {
	conn grpc.ClientConnInterface

	// These are nil. They stand for the methods that the backend never calls, which
	// differ between the client's versions.
	pb.KVClient
	pb.AuthClient
}

func invoke[Response any](ctx context.Context, s stub, method string, req any, opts []grpc.CallOption) (*Response, error) {
	resp := new(Response)
	if err := s.conn.Invoke(ctx, method, req, resp, opts...); err != nil {
		return nil, err
	}
	return resp, nil
}

func openStream[Request, Response any](ctx context.Context, s stub, method string, opts []grpc.CallOption) (grpc.BidiStreamingClient[Request, Response], error) {
	stream, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method, opts...)
	if err != nil {
		return nil, err
	}
	return &grpc.GenericClientStream[Request, Response]{ClientStream: stream}, nil
}

func (s stub) Range(ctx context.Context, req *pb.RangeRequest, opts ...grpc.CallOption) (*pb.RangeResponse, error) {
	return invoke[pb.RangeResponse](ctx, s, methodRange, req, opts)
}

func (s stub) Put(ctx context.Context, req *pb.PutRequest, opts ...grpc.CallOption) (*pb.PutResponse, error) {
	return invoke[pb.PutResponse](ctx, s, methodPut, req, opts)
}

func (s stub) DeleteRange(ctx context.Context, req *pb.DeleteRangeRequest, opts ...grpc.CallOption) (*pb.DeleteRangeResponse, error) {
	return invoke[pb.DeleteRangeResponse](ctx, s, methodDeleteRange, req, opts)
}

func (s stub) Txn(ctx context.Context, req *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	return invoke[pb.TxnResponse](ctx, s, methodTxn, req, opts)
}

func (s stub) LeaseGrant(ctx context.Context, req *pb.LeaseGrantRequest, opts ...grpc.CallOption) (*pb.LeaseGrantResponse, error) {
	return invoke[pb.LeaseGrantResponse](ctx, s, methodLeaseGrant, req, opts)
}

func (s stub) LeaseRevoke(ctx context.Context, req *pb.LeaseRevokeRequest, opts ...grpc.CallOption) (*pb.LeaseRevokeResponse, error) {
	return invoke[pb.LeaseRevokeResponse](ctx, s, methodLeaseRevoke, req, opts)
}

func (s stub) LeaseTimeToLive(ctx context.Context, req *pb.LeaseTimeToLiveRequest, opts ...grpc.CallOption) (*pb.LeaseTimeToLiveResponse, error) {
	return invoke[pb.LeaseTimeToLiveResponse](ctx, s, methodLeaseTimeToLive, req, opts)
}

func (s stub) Authenticate(ctx context.Context, req *pb.AuthenticateRequest, opts ...grpc.CallOption) (*pb.AuthenticateResponse, error) {
	return invoke[pb.AuthenticateResponse](ctx, s, methodAuthenticate, req, opts)
}

func (s stub) Status(ctx context.Context, req *pb.StatusRequest, opts ...grpc.CallOption) (*pb.StatusResponse, error) {
	return invoke[pb.StatusResponse](ctx, s, methodStatus, req, opts)
}

func (s stub) LeaseKeepAlive(ctx context.Context, opts ...grpc.CallOption) (pb.Lease_LeaseKeepAliveClient, error) {
	return openStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse](ctx, s, methodLeaseKeepAlive, opts)
}

func (s stub) Watch(ctx context.Context, opts ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	return openStream[pb.WatchRequest, pb.WatchResponse](ctx, s, methodWatch, opts)
}
