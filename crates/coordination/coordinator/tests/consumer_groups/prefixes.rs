//! Steps that many scenarios share. Each scenario checks their output like that of its own steps.

/// `m1` creates a consumer group and receives all partitions of `foo`.
pub(super) const CONSUMER_JOINS_FOO: &str = "> heartbeat g m1 topics=foo
    member g m1 [foo]
    epoch g 2
    target g m1 foo:0/1/2/3/4/5
    target-epoch g 2
    current g m1 stable 2<-0 foo:0@2/1@2/2@2/3@2/4@2/5@2
    = m1 2 foo:0/1/2/3/4/5";

/// `m1` creates a consumer group and receives all partitions of `bar`.
pub(super) const CONSUMER_JOINS_BAR: &str = "> heartbeat g m1 topics=bar
    member g m1 [bar]
    epoch g 2
    target g m1 bar:0/1/2
    target-epoch g 2
    current g m1 stable 2<-0 bar:0@2/1@2/2@2
    = m1 2 bar:0/1/2";

/// Like [`CONSUMER_JOINS_BAR`], with the instance ID `i1`.
pub(super) const STATIC_CONSUMER_JOINS_BAR: &str = "> heartbeat g m1 i=i1 topics=bar
    member g m1 [bar] i=i1
    epoch g 2
    target g m1 bar:0/1/2
    target-epoch g 2
    current g m1 stable 2<-0 bar:0@2/1@2/2@2
    = m1 2 bar:0/1/2";

/// `m1` subscribes to a regular expression, which the coordinator resolves to `bar`.
pub(super) const REGEX_RESOLVES_TO_BAR: &str = "> heartbeat g m1 regex=ba.
    member g m1 [] regex=ba.
    current g m1 stable 1<-0
    = m1 1 nothing
    > wait 0
    regex g ba. [bar]
    epoch g 2";

/// `m1` creates a share group, and the initialization of the share state of `bar` starts.
pub(super) const SHARE_MEMBER_JOINS_BAR: &str = "> share g m1 topics=bar
    member g m1 [bar]
    epoch g 2
    target g m1
    target-epoch g 2
    current g m1 2<-0
    state g initializing bar:0/1/2
    = m1 2 nothing
    initialize g 2 bar:0/1/2";

/// `m1` creates a streams group and receives all tasks of a topology that reads `bar`.
pub(super) const STREAMS_MEMBER_JOINS_BAR: &str = "> streams g m1 reads=bar
    member g m1 p-m1
    topology g 0 0
    epoch g 2 ready
    target g m1 0:0/1/2
    target-epoch g 2
    current g m1 stable 2<-0 0:0@2/1@2/2@2
    = m1 2 0:0/1/2";

/// `m1` receives `bar` after its regular expression was resolved.
pub(super) const REGEX_MEMBER_RECEIVES_BAR: &str = "> heartbeat g m1 epoch=1
    target g m1 bar:0/1/2
    target-epoch g 2
    current g m1 stable 2<-1 bar:0@2/1@2/2@2
    = m1 2 bar:0/1/2";

/// `c1` joins the consumer group with the classic protocol and receives `foo`.
pub(super) const CLASSIC_MEMBER_JOINS_FOO: &str = "> join g c1 topics=foo
    member g c1 [foo] classic=range
    epoch g 3
    target g c1 foo:0/1/2/3/4/5
    target-epoch g 3
    current g c1 stable 3<-0 foo:0@3/1@3/2@3/3@3/4@3/5@3
    = c1 3 range";

/// `m2` joins and waits for `m1` to revoke a partition.
pub(super) const SECOND_CONSUMER_JOINS_BAR: &str = "> heartbeat g m2 topics=bar
    member g m2 [bar]
    epoch g 3
    target g m1 bar:0/1
    target g m2 bar:2
    target-epoch g 3
    current g m2 unreleased 3<-0
    = m2 3 nothing";

/// `m2` joins and waits for `m1` to revoke a task.
pub(super) const SECOND_STREAMS_MEMBER_JOINS_BAR: &str = "> streams g m2 reads=bar
    member g m2 p-m2
    epoch g 3 ready
    target g m1 0:0/1
    target g m2 0:2
    target-epoch g 3
    current g m2 unreleased 3<-0
    = m2 3 nothing";

/// `m1` leaves a consumer group at epoch 2, which becomes empty.
pub(super) const LAST_CONSUMER_LEAVES: &str = "> heartbeat g m1 epoch=-1
    current g m1 tombstone
    target g m1 tombstone
    member g m1 tombstone
    epoch g 3
    target-epoch g 3
    = m1 -1";

/// `m1` creates a share group whose topic does not exist.
pub(super) const SHARE_MEMBER_JOINS_MISSING_TOPIC: &str = "> share g m1 topics=gone
    member g m1 [gone]
    epoch g 2
    target g m1
    target-epoch g 2
    current g m1 2<-0
    = m1 2 nothing";

/// `m2` leaves a streams group at epoch 3.
pub(super) const SECOND_STREAMS_MEMBER_LEAVES: &str = "> streams g m2 epoch=-1
    current g m2 tombstone
    target g m2 tombstone
    member g m2 tombstone
    epoch g 4 ready
    = m2 -1";
