openapi: 3.0.3
info:
  title: dlm LockService and HistoryService
  version: v1
  description: |
    Distributed locks with fencing tokens, as JSON over HTTP. Any node serves any call.

    Read a monotonic clock before you send a request. The lock is safe to use until that time plus `validFor`.
    The server never renews a lock: call Extend after about a third of `ttl`.

    An unknown field in a request is an error. Responses may gain fields, and may omit those that are zero or empty.
servers:
  - url: .
    description: The node that serves this file
  - url: http://127.0.0.1:7420
    description: The default address of dlm serve
security:
  - {} # a client certificate, or no authentication
  - token: []

paths:
  /dlm.v1.LockService/TryLock:
    post:
      operationId: TryLock
      summary: Acquire a key without waiting
      description: >-
        Fails with REASON_HELD if the key is held or has waiters.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/TryLockRequest'}
            example: {key: report, ttl: 30s}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/TryLockResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.LockService/Acquire:
    post:
      operationId: Acquire
      summary: Wait in the key's queue
      description: >-
        Fails with REASON_HELD when the wait is over. With a `requestId`, the call returns within a few seconds and the caller keeps
        its place by calling again. The grant is then provisional until Extend confirms it.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/AcquireRequest'}
            example: {key: report, ttl: 30s, requestId: 3f2b8c1e-9d47-4a06-b5e3-7c10a94d62f8}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/AcquireResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.LockService/Extend:
    post:
      operationId: Extend
      summary: Renew one lock or many
      description: >-
        Never shortens a lock. Fails with REASON_LOST if the lock has ended. With `locks`, each result has its own error.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ExtendRequest'}
            example: {key: report, owner: billing/X5G7KQ2M4ZP3TJ6WNB2RCDVHAE, token: "17", ttl: 30s}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ExtendResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.LockService/Release:
    post:
      operationId: Release
      summary: Release a lock or withdraw a request
      description: >-
        A release fails with REASON_LOST if the lock has ended. A withdrawal succeeds if there is nothing to remove.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ReleaseRequest'}
            example: {key: report, owner: billing/X5G7KQ2M4ZP3TJ6WNB2RCDVHAE, token: "17"}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ReleaseResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.LockService/Get:
    post:
      operationId: Get
      summary: Describe one key
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/GetRequest'}
            example: {key: report}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/GetResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.LockService/List:
    post:
      operationId: List
      summary: Describe the keys in use, in byte order
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ListRequest'}
            example: {prefix: billing/}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ListResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.LockService/ForceRelease:
    post:
      operationId: ForceRelease
      summary: Remove locks without their holders' consent
      description: >-
        Safe to repeat only with a `token`.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ForceReleaseRequest'}
            example: {key: report, token: "17"}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ForceReleaseResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.HistoryService/Query:
    post:
      operationId: Query
      summary: List past and current holds, the latest start first
      description: >-
        Reads the journal of this node. Within a gap, the absence of a hold proves nothing, but another node may have it.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/QueryRequest'}
            example: {key: report}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/QueryResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}
  /dlm.v1.HistoryService/Report:
    post:
      operationId: Report
      summary: Add to the record of one of the caller's holds
      description: >-
        Works before or after the release. It has no effect on the lock, or if there is no such record.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ReportRequest'}
            example: {key: report, owner: billing/X5G7KQ2M4ZP3TJ6WNB2RCDVHAE, token: "17", exitStatus: 3}
      responses:
        '200':
          description: Success
          content:
            application/json:
              schema: {$ref: '#/components/schemas/ReportResponse'}
        4XX: {$ref: '#/components/responses/Refused'}
        5XX: {$ref: '#/components/responses/Failed'}

components:
  securitySchemes:
    token: {type: http, scheme: bearer}

  responses:
    Refused:
      description: |
        400 REASON_INVALID or REASON_LOST, 401 REASON_UNAUTHENTICATED, 403 REASON_PERMISSION_DENIED, 409 REASON_HELD,
        429 REASON_RATE_LIMITED or REASON_QUOTA_EXCEEDED
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Status'}
    Failed:
      description: 501 REASON_UNSUPPORTED, 503 REASON_UNAVAILABLE or REASON_GRANTS_PAUSED
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Status'}

  schemas:
    Duration:
      type: string
      pattern: '^-?[0-9]+(\.[0-9]{1,9})?s$'
      description: Seconds, such as "30s" or "0.5s".
    Timestamp:
      type: string
      format: date-time
    Token:
      type: string
      pattern: '^[0-9]+$'
      description: A fencing token, below 2^53. Each grant of a key has a larger one.
    Key:
      type: string
      minLength: 1
      maxLength: 512
      description: At most 512 bytes of UTF-8.
    Label:
      type: string
      maxLength: 128
      description: The first part of the owner, without spaces. The default is the client's name.
    RequestId:
      type: string
      minLength: 16
      maxLength: 128
      description: >-
        Makes the call safe to repeat on any node. Calls of one client with the same key, label and id are one request.
        Use a new random value for each acquisition, because processes that share an id share the lock.
    Mode:
      type: string
      enum: [MODE_UNSPECIFIED, MODE_EXCLUSIVE, MODE_SHARED]
      description: The default is MODE_EXCLUSIVE.
    Reason:
      type: string
      enum:
        - REASON_UNSPECIFIED
        - REASON_HELD
        - REASON_LOST
        - REASON_DEADLOCK
        - REASON_INVALID
        - REASON_UNSUPPORTED
        - REASON_UNAUTHENTICATED
        - REASON_PERMISSION_DENIED
        - REASON_RATE_LIMITED
        - REASON_QUOTA_EXCEEDED
        - REASON_UNAVAILABLE
        - REASON_GRANTS_PAUSED

    TryLockRequest:
      type: object
      required: [key, ttl]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        ttl: {$ref: '#/components/schemas/Duration'}
        mode: {$ref: '#/components/schemas/Mode'}
        permits: {type: integer, format: int32, description: A semaphore's capacity. The call takes one permit.}
        label: {$ref: '#/components/schemas/Label'}
        requestId: {$ref: '#/components/schemas/RequestId'}
    TryLockResponse:
      type: object
      description: >-
        `validFor` counts from when the request was sent.
      required: [key, owner, token, ttl, validFor]
      properties:
        key: {$ref: '#/components/schemas/Key'}
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        ttl: {$ref: '#/components/schemas/Duration'}
        validFor: {$ref: '#/components/schemas/Duration'}
        requestId: {$ref: '#/components/schemas/RequestId'}
    AcquireRequest:
      type: object
      description: >-
        `wait` is at most, and by default, the server's max-wait. With a `requestId`, a call waits for at most a quarter of the
        liveness window, and at most 5 s.
      required: [key, ttl]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        ttl: {$ref: '#/components/schemas/Duration'}
        mode: {$ref: '#/components/schemas/Mode'}
        permits: {type: integer, format: int32, description: A semaphore's capacity. The call takes one permit.}
        label: {$ref: '#/components/schemas/Label'}
        requestId: {$ref: '#/components/schemas/RequestId'}
        wait: {$ref: '#/components/schemas/Duration'}
    AcquireResponse:
      type: object
      description: >-
        `validFor` counts from when the request was sent, so it includes the wait. With a `requestId`, `ttl` is at most three
        quarters of the liveness window. Call Extend to get the requested TTL.
      required: [key, owner, token, ttl, validFor]
      properties:
        key: {$ref: '#/components/schemas/Key'}
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        ttl: {$ref: '#/components/schemas/Duration'}
        validFor: {$ref: '#/components/schemas/Duration'}
        requestId: {$ref: '#/components/schemas/RequestId'}
    ExtendRequest:
      type: object
      description: >-
        Has either `locks` or all the other fields.
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        ttl: {$ref: '#/components/schemas/Duration'}
        locks: {type: array, items: {$ref: '#/components/schemas/Renewal'}, description: 1 to 256 locks.}
    Renewal:
      type: object
      required: [key, owner, token, ttl]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        ttl: {$ref: '#/components/schemas/Duration'}
    ExtendResponse:
      type: object
      description: >-
        Has `results` if the request had `locks`, and otherwise the other fields.
      properties:
        ttl: {$ref: '#/components/schemas/Duration'}
        validFor: {$ref: '#/components/schemas/Duration'}
        results: {type: array, items: {$ref: '#/components/schemas/RenewalResult'}, description: In the order of the request's locks.}
    RenewalResult:
      type: object
      description: >-
        Has either `error` or the other fields.
      properties:
        ttl: {$ref: '#/components/schemas/Duration'}
        validFor: {$ref: '#/components/schemas/Duration'}
        error: {$ref: '#/components/schemas/Error'}
    ReleaseRequest:
      type: object
      description: >-
        Has either `owner` and `token`, or a `requestId` and the `label` that was sent with it. The second form removes the
        request's place in the queue or its lock. Never use that id again.
      required: [key]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        requestId: {$ref: '#/components/schemas/RequestId'}
        label: {$ref: '#/components/schemas/Label'}
    ReleaseResponse:
      type: object
    GetRequest:
      type: object
      required: [key]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
    GetResponse:
      type: object
      required: [lock]
      properties:
        lock: {$ref: '#/components/schemas/KeyInfo'}
    ListRequest:
      type: object
      additionalProperties: false
      properties:
        prefix: {type: string}
        after: {type: string, description: The nextAfter of the previous page.}
        limit: {type: integer, format: int32, description: The default and maximum is 1000.}
    ListResponse:
      type: object
      properties:
        locks: {type: array, items: {$ref: '#/components/schemas/KeyInfo'}}
        nextAfter: {type: string, description: Empty on the last page.}
    ForceReleaseRequest:
      type: object
      description: >-
        Without a `token`, all holders are removed. Only the Go client sets the deadlines.
      required: [key]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        token: {$ref: '#/components/schemas/Token'}
        deadline: {$ref: '#/components/schemas/NodeTime'}
        otherDeadlines: {type: array, items: {$ref: '#/components/schemas/NodeTime'}}
        label: {type: string, description: "Who asks, such as user@host. The history shows it beside the client's name."}
    ForceReleaseResponse:
      type: object
      properties:
        removed: {type: array, items: {$ref: '#/components/schemas/Holder'}}
    NodeTime:
      type: object
      description: >-
        An instant on the monotonic clock of one server process.
      properties:
        process: {type: string}
        uptime: {$ref: '#/components/schemas/Duration'}
    KeyInfo:
      type: object
      properties:
        key: {type: string}
        permits: {type: integer, format: int32, description: Zero if the key is not in use.}
        holders: {type: array, items: {$ref: '#/components/schemas/Holder'}}
        waiters: {type: array, items: {$ref: '#/components/schemas/Waiter'}}
    Holder:
      type: object
      properties:
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        mode: {$ref: '#/components/schemas/Mode'}
        ttl: {$ref: '#/components/schemas/Duration'}
        held: {$ref: '#/components/schemas/Duration'}
        remaining: {$ref: '#/components/schemas/Duration'}
    Waiter:
      type: object
      properties:
        owner: {type: string}
        mode: {$ref: '#/components/schemas/Mode'}
        waiting: {$ref: '#/components/schemas/Duration'}

    QueryRequest:
      type: object
      description: >-
        Selects the holds that match all fields that are set, and that lasted for any part of the time from `since` to `until`.
      additionalProperties: false
      properties:
        key: {type: string, description: The whole key.}
        prefixes: {type: array, items: {type: string}, description: The key has one of these. At most 64.}
        holder: {type: string, description: "Any part of the owner or the client's name, in any case."}
        search: {type: string, description: "Any part of the key, the owner or the client's name, in any case."}
        since: {$ref: '#/components/schemas/Timestamp'}
        until: {$ref: '#/components/schemas/Timestamp'}
        lost: {type: boolean, description: "The hold expired, was forced or was lost."}
        limit: {type: integer, format: int32, description: "The default is 100, and the maximum 1000."}
        after: {type: string, description: The nextAfter of the previous page.}
    QueryResponse:
      type: object
      properties:
        holds: {type: array, items: {$ref: '#/components/schemas/Hold'}}
        gaps: {type: array, items: {$ref: '#/components/schemas/Gap'}}
        nextAfter: {type: string, description: Empty on the last page.}
        complete: {type: boolean, description: "Outside the gaps, the journal has every hold of the store."}
    Hold:
      type: object
      description: >-
        `end` is absent while the lock is held. `expires` is set if nobody renews the lease.
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        owner: {type: string}
        label: {type: string}
        client: {type: string}
        mode: {$ref: '#/components/schemas/Mode'}
        permits: {type: integer, format: int32, description: Zero if it is unknown.}
        ttl: {$ref: '#/components/schemas/Duration'}
        waited: {$ref: '#/components/schemas/Duration'}
        start: {$ref: '#/components/schemas/Timestamp'}
        end: {$ref: '#/components/schemas/Timestamp'}
        outcome: {type: string, description: "One of held, released, expired, forced, lost and unknown."}
        presumed: {type: boolean, description: Nobody saw the end. The outcome and the end follow from the TTL.}
        reason: {type: string}
        forcedBy: {type: string}
        exitStatus: {type: integer, format: int32}
        startUnknown: {type: boolean, description: The hold began no later than start.}
        expires: {$ref: '#/components/schemas/Timestamp'}
        planned: {type: boolean, description: The holder meant the lease to expire.}
    Gap:
      type: object
      properties:
        kind: {type: string, description: "One of counted, dropped, offline and before."}
        from: {$ref: '#/components/schemas/Timestamp'}
        to: {$ref: '#/components/schemas/Timestamp'}
        holds: {type: string, description: "How many holds are missing, of all keys. Zero if that is unknown, or the client has prefixes."}
    ReportRequest:
      type: object
      required: [key, owner, token]
      additionalProperties: false
      properties:
        key: {$ref: '#/components/schemas/Key'}
        owner: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        exitStatus: {type: integer, format: int32}
        lossReason: {type: string, maxLength: 256, description: Why the holder lost the lock.}
        plannedExpiry: {type: boolean, description: "The lease is left to run out, so its expiry is no loss."}
    ReportResponse:
      type: object

    Status:
      type: object
      description: The body of an error. It has no details if the request could not be decoded.
      required: [code]
      properties:
        code: {type: string, example: aborted}
        message: {type: string}
        details:
          type: array
          items:
            type: object
            properties:
              type: {type: string, example: dlm.v1.Error}
              value: {type: string, description: The error as a protobuf message in base64.}
              debug: {$ref: '#/components/schemas/Error'}
    Error:
      type: object
      required: [reason]
      properties:
        reason: {$ref: '#/components/schemas/Reason'}
        message: {type: string}
        notApplied: {type: boolean, description: This call certainly had no effect.}
        held: {$ref: '#/components/schemas/Held'}
        lost: {$ref: '#/components/schemas/Lost'}
        permitsMismatch: {$ref: '#/components/schemas/PermitsMismatch'}
        deadlock: {$ref: '#/components/schemas/Deadlock'}
        removed: {type: array, items: {$ref: '#/components/schemas/Holder'}, description: What ForceRelease removed before it failed.}
        storeUnreachable: {type: boolean, description: The node cannot reach its leader or its store.}
        storeRefused: {type: boolean, description: The store refuses the node until an operator fixes it.}
        retryAfter: {$ref: '#/components/schemas/Duration'}
    Held:
      type: object
      description: >-
        `resumeWithin` is set if a request with an id keeps its place. Repeat the request within that time.
      properties:
        key: {type: string}
        holder: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        remaining: {$ref: '#/components/schemas/Duration'}
        position: {type: integer, format: int32, description: "The caller's place in the queue, from 1."}
        ticket: {type: string}
        reason: {type: string, description: Why a key without a known holder is refused.}
        resumeWithin: {$ref: '#/components/schemas/Duration'}
    Lost:
      type: object
      properties:
        key: {type: string}
        token: {$ref: '#/components/schemas/Token'}
        reason: {type: string, description: Either gone or taken.}
    PermitsMismatch:
      type: object
      properties:
        key: {type: string}
        requested: {type: integer, format: int32}
        current: {type: integer, format: int32}
    Deadlock:
      type: object
      properties:
        cycle: {type: array, items: {$ref: '#/components/schemas/Wait'}}
    Wait:
      type: object
      properties:
        owner: {type: string}
        key: {type: string}
