// The JSON of the private API, for the type checker. The Go types with these names explain the fields.

export interface Status {
  store: string;
  client: string;
  loaded: boolean;
  age: number;
  stale: boolean;
  error: string;
}

export interface JournalResponse<T> {
  enabled: boolean;
  error: string;
  data: T | null;
}

export interface PartyView {
  value: string;
  role: string;
}

/** A holder or a waiter. */
export interface Owned {
  owner: string;
  party?: PartyView;
}

export interface WaiterView extends Owned {
  mode: string;
  waiting: number;
}

export interface HolderView extends Owned {
  token: string;
  mode: string;
  held: number;
  ttl: number;
  remaining: number;
}

export interface RowView {
  key: string;
  limit: number;
  holders: number;
  oldest: HolderView | null;
  waiters: number;
  longestWait: number;
  match: (Owned & { role: string }) | null;
}

export interface ListView {
  keys: number;
  waiters: number;
  longestHold: number;
  longestWait: number;
  truncated: boolean;
  page: number;
  pages: number;
  rows: RowView[];
}

export interface KeyView {
  key: string;
  limit: number;
  holders: HolderView[];
  holderCount: number;
  waiters: WaiterView[];
  waiterCount: number;
  standbys?: WaiterView[];
  standbyCount?: number;
  history: (HolderView & { lastSeen: number; goneBy: number })[];
  sampledSince: number;
  sampledAt: number;
  canForce: boolean;
}

export interface PoolView {
  name: string;
  waiting: number;
  items: { name: string; key: string; holder: string; outOfService: boolean }[];
  itemCount: number;
  partial: boolean;
}

export interface ShardsView {
  count: number;
  ranges: string;
}

export interface GroupView {
  name: string;
  shards: number;
  members: { id: string; leaving: boolean; waiting?: boolean; failing?: boolean; shards: ShardsView; failingShards?: ShardsView }[];
  memberCount: number;
  unowned: ShardsView | null;
}

export interface SharingView {
  pools: PoolView[];
  groups: GroupView[];
  more: boolean;
}

export interface FindingView {
  severity: string;
  check: string;
  server: string;
  detail: string;
  fix: string;
}

export interface ClusterView {
  term: number;
  grantsPaused: number;
  members: { name: string; address: string; voter: boolean; leader: boolean; reachable: boolean; lag: number; error: string }[];
}

export interface HoldView extends Owned {
  key: string;
  token: string;
  label: string;
  client: string;
  mode: string;
  waited: number;
  start: number;
  startUnknown: boolean;
  end: number;
  outcome: string;
  planned: boolean;
  presumed: boolean;
  reason: string;
  forcedBy: string;
  exitStatus: number | null;
}

export interface GapView {
  kind: string;
  from: number;
  to: number;
  periods: number;
  holds: number;
  row: number;
}

export interface HistoryView {
  holds: HoldView[];
  gaps: GapView[];
  next: string;
  complete: boolean;
  readAt: number;
}

export interface LossesView {
  latest: HoldView[];
  count: number;
  more: boolean;
  gapped: boolean;
  since: number;
}

export interface HistogramView {
  bars: { label: string; count: number }[];
  count: number;
  median: number;
  p95: number;
  max: number;
}

export interface ChartsView {
  waits: HistogramView;
  holds: HistogramView;
  from: number;
  to: number;
  more: boolean;
  counted: boolean;
}

// The rest exists only in the pages.

/** What h() accepts as a child. */
export type Child = Node | string | false | null | undefined | Child[];

/** A call's result. The status is 0 without a response. */
export type Result<T> = { body: T; error?: never; status?: never } | { body?: never; error: string; status: number };

/** The parts of a page that come from the journal. Each is missing until it has loaded. */
export interface Journal {
  holds?: JournalResponse<HistoryView> | undefined;
  /** The holds at the time that the user has jumped to. */
  instant?: JournalResponse<HistoryView> | undefined;
  losses?: JournalResponse<LossesView> | undefined;
  charts?: JournalResponse<ChartsView> | undefined;
}

export interface PageState<T> {
  /** The data from the store, once it has loaded. */
  live: T | undefined;
  stale: boolean;
  journal: Journal;
  params: URLSearchParams;
}

export interface Page<T> {
  title: (params: URLSearchParams) => string;
  /** The endpoint that is polled every second, with the fragment's query. */
  endpoint: string;
  /** The request for each part that comes from the journal. */
  journal?: (params: URLSearchParams) => Partial<Record<keyof Journal, string | false>>;
  view(state: PageState<T>): Child;
}
