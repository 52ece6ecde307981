//! The public paths of one release, written by scripts/list-library.

mod flockmq {
    use ::flockmq as module;
    items! { auth black_box broker cli cluster codec config hashing http incidents log_position logs message
        metrics mosquitto net node seeded_bugs server session session_log storage tasks tls topic trace
        visible }
}

mod auth {
    use ::flockmq::auth as module;
    items! { AclError AclFile Action Authenticator Authorizer Credentials Denied Exchange ITERATIONS LineError
        ListenerSettings Mechanism MosquittoHashError NamePattern NamePatternError PASSWORD_BYTES_MAX Password
        PasswordCheck PasswordError PasswordFile PasswordFileError Permission Presented Proof RANDOM_BYTES
        RULES_MAX Rights RuleSettings RulesSettings SALT_BYTES Scope ScopeError ScramSha256 Settings Step
        USERS_MAX USER_NAME_BYTES_MAX UserName UserNameError Verdict Verifier VerifierError WideSubscription
        http_users managed }
    members! { AclError; variants[Form Access Filter(0)] }
    members! { AclFile; values[parse asks_for_user] }
    members! { Action; variants[All Publish Subscribe SubscribeOnly SubscribeWildcard Receive] }
    members! { Authenticator; values[new add_listener add_managed set_chain chain coverage is_local begin_at
        is_in_file is_managed of with_credentials users password_files takes_anonymous knows changed_since
        binds_sessions binds_sessions_of mechanism begin] }
    members! { Authorizer; values[new is_on rights rights_of rights_from_anywhere rights_at_each_listener] }
    members! { Credentials; values[parse len is_empty names_after] }
    members! { Denied; variants[BadCredentials Anonymous UnknownMethod] }
    methods! { Exchange; step }
    members! { LineError; variants[Form Mosquitto(0) UserName(0) Verifier(0) Again(0) UnknownUsers TooMany] }
    members! { ListenerSettings; fields[allow_anonymous password_file has_certified_users] }
    methods! { Mechanism; name start }
    members! { MosquittoHashError; variants[Form Iterations Bytes] }
    members! { NamePatternError; variants[Empty] }
    members! { Password; values[parse expose] }
    members! { PasswordCheck; values[user run] }
    members! { PasswordError; variants[Empty TooLong(0) NotText Control] }
    members! { PasswordFile; values[open set remove save] }
    members! { PasswordFileError; variants[Io(verb path error) NotAFile(0) Writable(path mode)
        TooLarge(path bytes) Line(path line error) Locked(0)] }
    members! { Permission; variants[Allow Deny] }
    members! { Presented['static]; fields[user_name password method] }
    members! { Proof; variants[Anonymous Password(0) Exchange(0)] }
    members! { Rights; values[to_publish to_subscribe to_subscribe_in_part to_add_subscription
        to_keep_subscription drops_forbidden_will filters_messages to_receive grant asks describe] }
    members! { RuleSettings; fields[permission action users groups client_ids addresses topics topics_eq qos
        retain] values[PERMISSIONS ACTIONS new name topic is_for_publishing] }
    members! { RulesSettings; fields[listener_acl_files drops_forbidden_will no_match wide] values[WIDE
        FORBIDDEN_WILL set_acl_file set_listener_acl_file add behind configured first_for_everything
        has_acl_file allows_unmatched] }
    members! { Scope; values[parse with_names literal has_unknown_gap asks_for_user] }
    members! { ScopeError; variants[Filter(0) Delayed] }
    members! { ScramSha256; values[NAME new] }
    members! { Settings; fields[allow_anonymous password_file binds_sessions rules listeners] }
    members! { Step; variants[Continue(0) Done(data user) Denied] }
    members! { UserName; values[parse as_str into_text] }
    members! { UserNameError; variants[Empty TooLong(0) Control Beginning(0)] }
    members! { Verdict; fields[is_allowed] values[is_asked is_unanswered is_unmatched] }
    members! { Verifier; values[new parse text matches_password] }
    members! { VerifierError; variants[Form Iterations Salt Key(0)] }
    members! { WideSubscription; variants[Refused Filtered Granted] }
}

mod auth_http_users {
    use ::flockmq::auth::http_users as module;
    items! { Credential FileError LineError Role User Users UsersFile parse_name }
    members! { Credential; variants[Password(0) Token(0)] values[new_token] }
    members! { FileError; variants[File(0) Line(path line error)] }
    members! { LineError; variants[Form Role UserName(0) UnfitName Verifier(0) Token Again(0) TooMany] }
    members! { Role; variants[Viewer Operator] }
    members! { User; fields[name role] }
    members! { Users; values[parse len is_empty check_token recall_password check_password] }
    members! { UsersFile; values[load is_at open role_of set remove save] }
}

mod auth_managed {
    use ::flockmq::auth::managed as module;
    items! { API_KEYS_MAX ApiKey ApiKeys DECOY_SEED KEY KEY_PREFIX MANAGED_USERS_MAX ManagedRule ManagedUsers
        Password RULE RULES_MAX RuleAction RuleId RulePermission USER UserName Verifier check_key_name
        entry_key hash_password hashes_of_file split_key }
    members! { ApiKey; fields[role expires_ms] values[new parse text is_expired] }
    members! { ApiKeys; values[check has_operator] calls[new([])] }
    members! { ManagedRule; fields[priority permission action user client_id address topic topic_eq qos retain
        comment] values[shown text compile asks_for_user] }
    members! { ManagedUsers; values[new set set_decoy_seed] }
    members! { Password; values[parse expose] }
    members! { RuleAction; variants[All Publish Subscribe] }
    members! { RuleId; fields[0] }
    members! { RulePermission; variants[Allow Deny] }
    members! { UserName; values[parse as_str into_text] }
    members! { Verifier; values[new parse text matches_password] }
}

mod black_box {
    use ::flockmq::black_box as module;
    items! { BlackBox Entry Event Follower Position Settings Sought Step Steps Summary Tag TagError records
        verdict }
    members! { BlackBox; values[since_us unix_us bytes link_losses search follow set_identity configure
        payload_bytes is_on record record_for_client record_for_peer record_renaming record_link_loss]
        calls[read_tags(any(), any(), |_| ()) record_run(any(), any(), any(), any(), any(), [].into_iter())] }
    members! { Entry['static]; fields[at_us tag event] }
    members! { Event['static]; variants[Message(step summary) Client(client step) Peer(peer step) Renamed(to)]
        }
    members! { Follower; calls[read(any(), |_| ())] }
    members! { Settings; fields[enabled messages_max bytes_max payload_bytes] }
    members! { Sought['static]; variants[Messages(0) ForClient(0)] }
    members! { Step; variants[Accepted Received Delayed Forwarded Spooled Stored Adopted Queued Arrived Sent
        SentAgain SentAtMostOnce Acknowledged Rejected Moved Returned QueueFull OutboxFull PacketTooLarge
        Expired SessionEnded Doubled Offline LinkFull PeerMalformed RetainedFull PeerDown RewriteRefused
        TopicRefused NotAuthorized DelayedFull NodeStopped StorageFailing Unreadable SpoolFull SpoolTooOld
        PeerForgotten OutOfDate AuthUnavailable BridgeRejected BridgeLoop] values[name text is_drop named
        numbered] }
    members! { Steps; values[note note_run is_empty iter runs] }
    members! { Summary['static]; fields[topic publisher qos retain size payload] }
    members! { Tag; values[NONE of from_bits bits is_none plus] }
}

mod black_box_records {
    use ::flockmq::black_box::records as module;
    items! { CopyRecord FoundMessage LinkLoss MessageRecord NodeRecords Renaming Selection TimedStep }
    members! { CopyRecord; fields[id to steps] }
    members! { FoundMessage; fields[at_us id] }
    members! { LinkLoss; fields[peer at_us] }
    members! { MessageRecord; fields[id step topic publisher qos retain size payload] }
    members! { NodeRecords; fields[node node_id since_us found messages clients peers renamings link_losses
        truncated] values[read append] }
    members! { Renaming; fields[from to] }
    members! { Selection; fields[tags client with_payloads] }
    members! { TimedStep; fields[step at_us] }
}

mod black_box_verdict {
    use ::flockmq::black_box::verdict as module;
    items! { CopyCounts CopyState CopyStep MessageVerdict NodeState NodeVerdict SubscriberVerdict Trails }
    members! { CopyCounts; fields[delivered sent waiting dropped passed_on unknown] }
    members! { CopyState; variants[Dropped Unknown Waiting PassedOn Sent Delivered] }
    members! { CopyStep; fields[node step at_ms] }
    members! { MessageVerdict; fields[id at_ms node topic publisher qos retain size payload sentence refused
        counts complete truncated nodes subscribers] }
    members! { NodeState; variants[Accepted Refused Received Waiting PassedOn Dropped Unknown] }
    members! { NodeVerdict; fields[node node_id state reason at_ms text] }
    members! { SubscriberVerdict; fields[client node node_id state reason was_sent at_ms text steps] }
    members! { Trails['static]; values[new first_tag positions verdict] }
}

mod broker {
    use ::flockmq::broker as module;
    items! { AccessReload Admin AdminPublisher Admission Announced Announcement AnnouncementError Arrival
        Assurance Attached AutoSubscribeSettings Backlogs Backpressure BanListing Banned BannedError Bans
        Broker Burst Candidate ChangedUsers Claim Claimant Claimed Claims Client ClientReport Clients
        ConfiguredAccess ConnectionListing Connector CopyReport DelayedSettings Drain DrainOrder DrainReport
        Duty Explainer Explanation FlappingSettings Gatekeeper Generation Gone GroupNode GroupReport Kick
        Kicked LAST_PACKETS_WAIT_MAX LastPackets Lifecycle Listed Listings Newcomers NotMatching NotYet
        NoteReport Outcome Overlapping Page PageError PasswordCheck Pattern PatternError PayloadListing
        Properties PublishDurability Question QuestionError Recovery Refused Remains RetainedAdmin
        RetainedListing RetainedMode RetainedQuery RetainedReport RetainedSettings RewriteSettings Safety
        SessionCounts SessionListing SessionQuery SessionReport SessionsSettings Settings SharedSettings
        SharedStrategy SubscriptionListing SubscriptionQuery Takeover Tap TapQuery Tapped TooManyBans
        TooManyWatches TreeChild TreeLevel TreeRest UserName Wire WrongKey }
    members! { AccessReload; values[renew_access set_managed_users set_managed_rules effect_of
        hold_to_managed_users is_in_file password_files configured hold_to_access] }
    members! { Admin; fields[publisher explainer listings backlogs tap topics subscriptions retained
        access_reload] }
    members! { AdminPublisher; values[room_for publish] }
    members! { Admission; variants[Granted(0) Password(0 1) Challenged(0 1) Source(0 1)] }
    members! { Announced; fields[topic copies nodes delay_seconds durability] }
    members! { Announcement; values[new at_qos retained with_properties] }
    members! { AnnouncementError; variants[Topic(0) Qos ResponseTopic(0) NotUtf8 Properties(0)] }
    members! { Arrival; fields[address at keep_alive clean_start] }
    members! { Attached; fields[client generation] }
    members! { AutoSubscribeSettings; values[add] }
    members! { Backlogs; values[has_work sweep slowest longest_queues] }
    members! { Backpressure; values[must_wait may_have_moved] }
    members! { BanListing; fields[who seconds_left reason] }
    members! { Banned; variants[Client(0) User(0) Address(0) ClientOf(user client) ClientAt(address client)] }
    members! { BannedError; variants[Form Address TooLong] }
    members! { Bans; values[ban lift list check] }
    members! { Broker; values[admit on_password_checked on_auth another_server connect_here may_claim claim
        on_closed kick refuse ban lift_ban list_bans recover announce explain mirrors_retained list_retained
        remove_retained list_sessions find_session list_subscriptions with_away_limits new with_store renew
        for_tests without_users with_rules on_packet on_run keep_batch_open on_writable on_tick shutdown
        free_superseded start_drain caught_up is_frozen is_frozen_at thawed storage_obstacle needs_turn
        on_turn flush clients bans backpressure lifecycle takeover claims gatekeeper grants connector recovery
        backups admin workers streams start_workers] }
    members! { Burst; values[on_taken is_spent is_large] }
    members! { Claim; values[epoch note settled] }
    members! { Claimant; fields[has_said_more has_left] }
    members! { Claimed; variants[Settled Lost NotTheirs Unavailable(0)] }
    members! { Claims; values[may_claim lacks_lease may_be_old has_peers_to_ask claim claim_for] }
    members! { Client; values[id flush duty shrink take_newcomers let_in settle] }
    members! { ClientReport; fields[id session notes] }
    members! { Clients; values[last_packets all_last_packets is_stopping has_room_beside connected refuse
        refuse_because] }
    members! { ConfiguredAccess; fields[file_users allows_anonymous file_rules has_acl_file allows_unmatched]
        }
    members! { ConnectionListing; fields[version address connected_seconds keep_alive clean_start
        in_flight_max outbox_bytes] }
    members! { Connector; values[connect connect_under connect_here connect_behind] }
    members! { CopyReport; fields[client filters connected qos outcome reason displaced why] }
    members! { DelayedSettings; fields[messages_max bytes_max seconds_max] values[is_on] }
    members! { Drain; values[turn start] }
    members! { DrainOrder; values[give given set_report report on_end_known end_known] }
    members! { DrainReport; fields[done peers remains] }
    members! { Duty; variants[Wait TakeLastPackets AwaitRoom AwaitRoomOnly AwaitWakeUp Part(room) Close] }
    members! { Explainer; values[explain] }
    members! { Explanation; fields[verdict topic published_as rewritten refused delay_seconds qos publisher
        client retained copies unlisted truncated not_matching nodes groups] }
    members! { FlappingSettings; fields[connects_max window ban_time] }
    members! { Gatekeeper; values[admit admit_certified on_password_checked on_source_allowed authorize_will
        on_auth why_not_authorized another_server report_connect report_refusal] }
    members! { GroupNode; fields[id ready busy away full] }
    members! { GroupReport; fields[share node name here strategy nodes] }
    members! { Kick; variants[Connection Session] }
    members! { Kicked; fields[was_connected session_ended] }
    members! { LastPackets; values[handled] }
    members! { Lifecycle; values[kick on_closed] }
    members! { Listed[()]; fields[rows next] }
    members! { Listings; values[list_sessions count_sessions search_sessions session_details find_session
        list_subscriptions] }
    members! { Newcomers; values[is_empty] }
    members! { NotMatching; fields[filter why] }
    members! { NotYet; variants[OnItsWay NotTheirs Unheard Stopping NoLease Unasked] }
    members! { NoteReport; fields[reason why] }
    members! { Outcome; variants[Sent Waits Kept Dropped PassedOver Own] values[is_got] }
    members! { Overlapping; variants[Once Each] values[WORDS] }
    members! { Page; values[ROWS_MAX first after limit] }
    members! { PasswordCheck; values[user run] }
    members! { Pattern; values[parse parse_any_case matches_client matches] }
    members! { PatternError; variants[Empty TooLong] }
    members! { PayloadListing; fields[text base64 is_truncated] values[new] }
    members! { Properties['static]; fields[is_utf8 message_expiry response_topic correlation_data content_type
        user] }
    members! { PublishDurability; values[safety on_news] }
    members! { Question; values[new for_client by_publisher at_qos forwarded] }
    members! { QuestionError; variants[Wildcard(0) Topic(0) Qos ClientId] }
    members! { Recovery; values[settle_ownership recover on_wall_clock] }
    members! { Refused; variants[Topic(0) Full Storage(0)] }
    members! { Remains; fields[connections sessions moving delayed unacknowledged retained vote]
        values[is_nothing] }
    members! { RetainedAdmin; values[list_retained remove_retained remove_branch mirrors_retained list_level]
        }
    members! { RetainedListing; fields[topic qos payload_bytes expires_in_seconds publisher payload] }
    members! { RetainedMode; variants[Replicate Fetch] values[WORDS] }
    members! { RetainedQuery; fields[payload_bytes_max] values[new] }
    members! { RetainedReport; fields[qos payload_bytes expires_in_seconds] }
    members! { RetainedSettings; fields[mode window messages_max payload_max bytes_max memory_max]
        values[is_fetched] }
    members! { RewriteSettings; values[ACTIONS add] }
    members! { Safety; variants[Safe Waiting Refused(0)] }
    members! { SessionCounts; fields[connected away slow] }
    members! { SessionListing; fields[client user epoch connected expiry_seconds away_seconds
        expires_in_seconds subscriptions queued queued_max queued_bytes in_flight in_flight_in slow_seconds
        connection] }
    members! { SessionQuery; fields[client user connected slow] }
    members! { SessionReport; fields[connected persistent subscriptions queued queued_max unacknowledged
        unacknowledged_max] }
    members! { SessionsSettings; fields[sessions_max connections_max will_bytes_max queued_max
        queued_bytes_max outbox_memory_max queue_memory_max will_after_restart copies copy_bytes_max
        mountpoints] }
    members! { Settings; fields[sys_interval has_client_topics sessions retained shared overlapping rewrite
        auto_subscribe delayed flapping] }
    members! { SharedSettings; fields[strategy] }
    members! { SharedStrategy; variants[Random RoundRobin RoundRobinPerGroup Sticky Local HashClientId
        HashTopic LeastInflight] values[WORDS] }
    members! { SubscriptionListing; fields[client filter qos no_local retain_as_published retain_handling id
        share exclusive] }
    members! { SubscriptionQuery; fields[client filter share topic] values[matching] }
    members! { Tap; values[read expire] }
    members! { TapQuery; values[new] }
    members! { Tapped; fields[at topic qos retain publisher payload_bytes payload] }
    members! { TreeChild; fields[level below message] }
    members! { TreeLevel; fields[topics bytes branches children rest is_complete] }
    members! { TreeRest; fields[first last branches topics] }
    members! { UserName; values[parse as_str into_text] }
    methods! { Wire; is_forbidden try_write try_write_pieces count on_goodbye wake wake_ups takes_last_packets
        arrival }
}

mod cli {
    use ::flockmq::cli as module;
    items! { run }
}

mod cluster {
    use ::flockmq::cluster as module;
    items! { AccessEdit AccessEntry AccessRegistry Answer Answerer Applicant Arrival Arrived BANNED_BYTES_MAX
        Ban Bans Belief Beliefs Bequest Claim Claimant Claimed Cluster Compression Concern Confirmation
        Consistency Context CopiesStatus Demand Elsewhere Entrusted FORGOTTEN_ADVICE FillStep Filler
        ForgetError GroupSnapshot GroupState HealthSettings Hop HopRoute Identity Inbound InboundBurst
        Isolated JoinError Keeper Keyring LAST_PACKETS_WAIT_MAX Lease Mark Members MoveId NodeId NodeLoad
        NodeName NodeStatus NotInstalled Order OutOfDate OwnedRoute PeerState Position Presence PublishRun
        Purpose QueryHandler QueryMethod Question REASON_BYTES_MAX RaftClaim RaftDirectory RaftDisk RaftDriver
        RaftError RaftFile RaftHost RaftNode RaftOperator RaftSettings RaftStatus Reach Rejections RemoteGroup
        RemoteQuery Renewal RetainedStore Roll RouteCursor RouteKey RouteListing RoutePage RouteView
        RouteViews Secret SecretError Sessions Settings SharedDelivery SpoolStore SpooledMessage Spread Stamp
        StampClock StandbyHost StandbyStatus StartError Status SubackMode TableFull TakeoverReply
        TakeoverRequest Takers Touched Tried Unavailable Verdict View WillReplica Wish Yielded access admin
        adopted_epoch bans directory forwarding frame groups keyring membership node_id retained routes
        routing seal shared spool stamp standby sync takeover wills }
    members! { AccessEdit['static]; values[has count write append] }
    members! { AccessEntry; fields[key since stamp value] values[fits decode_all] calls[encode_all([])] }
    members! { AccessRegistry; values[new inherit since list count size last watch on_applied on_stored stored
        settled store_error] calls[edit(any(), |_| ())] }
    members! { Answer; fields[status body] }
    methods! { Answerer; answer }
    members! { Applicant; variants[Unsaid Anonymous User(0) Tenant(0 1)] values[at login mountpoint user
        is_another_than] }
    members! { Arrival; variants[Live Repair Fetched(0)] }
    members! { Ban; fields[who stamp left reason is_lifted] }
    methods! { Bans; since take }
    members! { Claim; values[epoch note settled] }
    members! { Claimant; fields[has_said_more has_left] }
    members! { Claimed; variants[Settled Lost NotTheirs Unavailable(0)] }
    members! { Cluster; values[name_message stamp is_draining heirs server_references forget join is_forgotten
        advertise position withdraw reach recover_wanted groups elsewhere forward forward_retained flush
        hand_over unacknowledged recover_spool recover_taken needs_disk keep_for_group has_ready roll
        look_at_group has_connected retell give_order retained_is_elsewhere keeps_own_retained start_draining
        offer_sessions is_moving_sessions moves_sessions hears_everybody announce_session strand
        note_connected note_session forget_session bequeath tell_bans set_answerer can_ask ask status explain
        beliefs routes_of routes claim observe gives_orders bind bind_with_sources start_gossip add_seed start
        context membership routing forwarding shared retained takeover standby raft unavailable copies
        session_registry publish_order wills bans access queries admin route_inspector seeds ports invitations
        keyring local_addr address identity drain_rate drain_timeout set_http is_ready obstacle has_retained
        caught_up access_freshness access_started leave free_superseded]
        calls[fetch_retained(any(), any(), |_| ())] }
    members! { Compression; variants[None Zstd Lz4 Zlib Snappy] }
    members! { Concern; fields[id name state state_for_ms reason alarm] }
    members! { Confirmation; variants[Given Awaited Unsupported] }
    members! { Consistency; variants[Gossip Raft] }
    members! { Context; values[is_frozen is_frozen_at thawed name_message name_messages stamp recover_stamp] }
    members! { CopiesStatus; fields[wanted present sessions delayed adopting standbys] values[is_below] }
    members! { Demand; fields[clean by] }
    members! { FillStep; variants[More Waiting Done] }
    methods! { Filler; step }
    members! { ForgetError; variants[Unknown(0) Ambiguous(word nodes) Own(0) Alive(name state)] }
    members! { GroupSnapshot; fields[views ticket] }
    members! { GroupState; fields[ready busy away full load since] values[UNKNOWN add members connected best
        count] }
    members! { HealthSettings; fields[exits exit_code failures_max interval] }
    members! { Hop; fields[id name http state link masked lag unacked routes unlisted forwarded spooled why] }
    members! { HopRoute; fields[filter share durable] }
    members! { Identity; fields[id incarnation name] }
    methods! { Inbound; burst retained sessions members spool_store raft_host standby_host bans on_out_of_date
        when_written on_fetched on_arriving is_behind on_relief on_retain_moved }
    methods! { InboundBurst; on_publish on_run on_spooled ticket on_spooled_for_group on_shared_delivery
        on_retain }
    members! { Isolated; variants[Serve Close] }
    members! { JoinError; variants[Probe(address error) Full NoGossip(name address) Forgotten] }
    methods! { Keeper; keep let_go note_wanted forget_wanted note_spent_will forget_spent_will has_disk
        is_waited_for is_failing is_failing_but_copied is_full }
    members! { Keyring; values[replace certificates] }
    members! { Lease; values[is_needed is_missing forbids_writes] }
    methods! { Members; states dispatch_again take_kept on_open }
    members! { MoveId; fields[to request] }
    members! { NodeId; values[new as_u128 short] }
    members! { NodeLoad; fields[node state] }
    members! { NodeName; fields[id name incarnation] }
    members! { NodeStatus; fields[id name address http is_self incarnation state state_for_ms link protocol
        routes lag digest digest_agrees retained_agrees seen_ms_ago unacked reason alarm] }
    members! { OutOfDate; fields[until_ms is_restored] }
    members! { OwnedRoute; fields[filter share durable] }
    members! { PeerState; variants[Joining Live Suspect Down Left] values[as_str is_gone] }
    members! { Presence; fields[is_connected is_persistent] }
    members! { PublishRun['static]; fields[first publication payloads] values[single messages] }
    members! { Purpose; variants[Deliver Retain(0) Share(0)] values[stamp share] }
    methods! { QueryHandler; answer }
    members! { QueryMethod; variants[Get Delete Post(0)] }
    members! { RaftClaim; values[await_turn await_exclusive] }
    members! { RaftDirectory; values[new remove] }
    methods! { RaftDisk; read replace append }
    members! { RaftDriver; values[set_disk lease operator claim spread resign vote_handover] }
    members! { RaftError; variants[Unknown(0) Refused(0)] }
    members! { RaftFile; variants[Log Snapshot] }
    methods! { RaftHost; clients presence close_displaced close_isolated }
    members! { RaftNode; fields[id name role state is_linked lag adopter] }
    members! { RaftOperator['static]; values[status obstacle alarm add remove transfer recover join disable] }
    members! { RaftSettings; fields[voters founders isolated timeout claim_timeout heartbeat_interval
        election_min election_max snapshot_interval message_bytes_max batch_max compression]
        values[COMMANDS_MAX election_time] }
    members! { RaftStatus; fields[mode group term leader has_lease reason alarm applied digest claims
        log_bytes nodes] }
    members! { Reach; fields[peers acknowledged] values[is_everybody] }
    members! { Rejections; values[note of is_empty] }
    members! { RemoteGroup; fields[share nodes away] }
    members! { RemoteQuery; fields[method may_change path] values[check] }
    members! { Renewal; variants[LaterLife(above) OtherNode(is_copy)] }
    methods! { RetainedStore; look_at search read_messages note drop_copies adopt_copies }
    members! { RouteKey; fields[filter share durable] values[hash64 encoded_len_max] }
    members! { RouteListing; fields[filter share durable nodes] }
    members! { RoutePage; fields[view routes next] }
    members! { RouteView; fields[owner incarnation seq count hash] }
    members! { RouteViews; fields[id name owners] }
    members! { Secret; values[is_short is_example expose] calls[new(bytes())] }
    members! { SecretError; variants[Empty] }
    methods! { Sessions; last_packets yield_session keep_session awaits_tail withdraw_session take_collected
        copy_collected trim_adopted end_collecting missing on_heard_out read_waiting install_session add_tail
        when_kept end_arrival has epoch_of on_seen_elsewhere has_ended_before will_replica publish_held_will
        disarm_will owner_of held all walk_held walk_all }
    members! { Settings; fields[name listen advertise server_reference node_address secret accepted_secret tls
        certificates gossip_interval dead_after heartbeat_interval suback suback_timeout sessions
        session_timeout directory_nodes_min held_will_bytes_max link_buffer_bytes forward_timeout
        spool_bytes_max spool_age_max route_log_max autoclean drain_rate drain_timeout retained_fetch
        keeps_sessions copies zone copy_bytes_max data_of data_until_ms join_grace join_required consistency
        raft health] values[ADVERTISE_AUTO fixed_seeds] }
    members! { SharedDelivery; fields[share message tried receipt] }
    methods! { SpoolStore; keep let_go note_wanted forget_wanted note_spent_will forget_spent_will has_disk
        is_waited_for is_failing is_failing_but_copied is_full }
    members! { SpooledMessage; fields[position seq purpose until message] values[to_logged] }
    members! { Spread; variants[Prompt Late Failed] }
    members! { Stamp; fields[time node] values[unix_ms] }
    members! { StampClock; values[new stamp stamp_from observe] }
    methods! { StandbyHost; log begin_fill begin_supply queue_store read_staged begin_adoption collect deliver
        add_tail give_delayed_back admit is_unused reserve_unused is_reserved unused reserved end_reservation
        keep_delayed local_messages add_local_messages give_up set_owner_alive set_redirected note_received
        end_adoption expect_copies stop_expecting_copies keep_adoptions }
    members! { StandbyStatus; fields[id state lag_bytes] }
    members! { StartError; variants[Bind(listen error) Advertise(text error) Gossip(0)] }
    members! { Status; fields[cluster id name ready converged partition_suspected shared_names copies nodes]
        values[concerns] }
    members! { SubackMode; variants[Reachable Local] }
    members! { TakeoverReply; variants[Nothing Ended(0) Newer(0) NotTheirs Session(0 1)] }
    members! { TakeoverRequest; fields[id client clean joins epoch by] }
    members! { Takers; fields[least elsewhere] }
    members! { Touched; values[take_pledge new promise_room durability_wait take_groups take_durability_wait
        is_empty] }
    members! { Unavailable; variants[NoLease ClaimTimeout SessionAway] values[as_str] }
    members! { Verdict; fields[spooled_through peers] }
    members! { WillReplica; fields[epoch wait is_away bytes] }
    members! { Yielded; variants[Nothing Ended(0) Newer(0) NotTheirs Session(0 1)] }
}

mod cluster_access {
    use ::flockmq::cluster::access as module;
    items! { AccessEntry TableFull driver frame }
    members! { AccessEntry; fields[key since stamp value] values[fits decode_all] calls[encode_all([])] }
}

mod cluster_access_driver {
    use ::flockmq::cluster::access::driver as module;
    items! { AccessDriver AccessEdit AccessRegistry Confirmation }
    members! { AccessDriver; values[set_registry confirmation] }
    members! { AccessEdit['static]; values[has count write append] }
    members! { AccessRegistry; values[new inherit since list count size last watch on_applied on_stored stored
        settled store_error] calls[edit(any(), |_| ())] }
    members! { Confirmation; variants[Given Awaited Unsupported] }
}

mod cluster_access_frame {
    use ::flockmq::cluster::access::frame as module;
    items! { AccessFrame }
    members! { AccessFrame; variants[Digests(0) Entries(entries complete) Confirmed(0)] }
}

mod cluster_admin {
    use ::flockmq::cluster::admin as module;
    items! { Admin RouteInspector remote_query }
    members! { Admin; values[explain status] }
    members! { RouteInspector; values[routes next_routes routes_after route_views routes_of] }
}

mod cluster_admin_remote_query {
    use ::flockmq::cluster::admin::remote_query as module;
    items! { Answer QueryHandler QueryMethod RemoteQuery driver frame }
    members! { Answer; fields[status body] }
    methods! { QueryHandler; answer }
    members! { QueryMethod; variants[Get Delete Post(0)] }
    members! { RemoteQuery; fields[method may_change path] values[check] }
}

mod cluster_admin_remote_query_driver {
    use ::flockmq::cluster::admin::remote_query::driver as module;
    items! { QueryDriver }
    members! { QueryDriver; values[set_handler set_broker ask_broker can_ask can_post ask] }
}

mod cluster_admin_remote_query_frame {
    use ::flockmq::cluster::admin::remote_query::frame as module;
    items! { QueryFrame }
    members! { QueryFrame; variants[Ask(number query) Answer(number status is_last bytes)] values[pieces
        encode] }
}

mod cluster_bans {
    use ::flockmq::cluster::bans as module;
    items! { BANNED_BYTES_MAX Ban Bans REASON_BYTES_MAX driver frame }
    members! { Ban; fields[who stamp left reason is_lifted] }
    methods! { Bans; since take }
}

mod cluster_bans_driver {
    use ::flockmq::cluster::bans::driver as module;
    items! { BanDriver }
    members! { BanDriver; values[tell_bans] }
}

mod cluster_bans_frame {
    use ::flockmq::cluster::bans::frame as module;
    items! { BanFrame }
    members! { BanFrame; variants[Bans(0)] }
}

mod cluster_directory {
    use ::flockmq::cluster::directory as module;
    items! { Action Directory Fallback Located Start }
    members! { Action; variants[Send(to frame) Tell(to number view sessions) Located(request at is_done)
        Fallback(0)] }
    members! { Fallback; variants[Unsettled Incomplete Late] values[as_str] }
    members! { Located; variants[Everywhere At(0)] }
    members! { Start; fields[asks_everybody is_locating] }
}

mod cluster_forwarding {
    use ::flockmq::cluster::forwarding as module;
    items! { driver frame queue }
}

mod cluster_forwarding_driver {
    use ::flockmq::cluster::forwarding::driver as module;
    items! { ForwardingDriver }
    members! { ForwardingDriver; values[forward forward_run holders needs_disk forward_retained flush
        hand_over recover_spool plan_spool_anew recover_taken recover_taken_by_adopted is_congested congested
        is_congested_to decongested unacknowledged] }
}

mod cluster_forwarding_frame {
    use ::flockmq::cluster::forwarding::frame as module;
    items! { Entrust EntrustShared ForwardData Kept encode_data_ack }
    members! { Entrust['static]; fields[position before is_late stamp publish] values[encode] }
    members! { EntrustShared['static]; fields[position before share filter publish] values[encode] }
    members! { ForwardData['static]; variants[Publish(0) Ack(0) Entrust(0) EntrustShared(0) Kept(0)]
        values[decode] }
    members! { Kept; fields[taken kept] values[encode] }
}

mod cluster_forwarding_queue {
    use ::flockmq::cluster::forwarding::queue as module;
    items! { spool }
}

mod cluster_forwarding_queue_spool {
    use ::flockmq::cluster::forwarding::queue::spool as module;
    items! { Purpose SpooledMessage }
    members! { Purpose; variants[Deliver Retain(0) Share(0)] values[stamp share] }
    members! { SpooledMessage; fields[position seq purpose until message] values[to_logged] }
}

mod cluster_frame {
    use ::flockmq::cluster::frame as module;
    items! { Assembly AssemblyError CONTROL_FRAME_LEN_MAX Control ControlFrame DATA_FRAME_LEN_MAX Data
        DirectoryFrame Entrust EntrustShared FINGERPRINTS_MAX FRAME_VERSION FireStep FrameError GroupStates
        HEADER_LEN Kept Order PIECE_BYTES_MAX PrivateFetch PrivateSubscribe Publish QuestionFrame Retain
        RetainMoved RetainedDigest SETTLED_MAX SNAPSHOT_KEYS_MAX STATES_MAX SessionFrame SettledOrders
        SnapshotBegin SnapshotChunk SnapshotFrames SnapshotResume WILL_BYTES_MAX WillFrame decode_control
        decode_data encode_data_ack encode_retain_done heartbeat peek publish }
    members! { AssemblyError; variants[TooMany OutOfOrder Digest] }
    members! { Control; variants[Hello(own) HelloReply(own have) Delta(0) Ack(0) SnapshotBegin(0)
        SnapshotChunk(0) SnapshotEnd(owner) SnapshotResume(0) Ping(0) Pong(0) Pull(owner since)
        PullRefused(owner) Bye Forgotten(0) Session(0) RetainedDigest(0) PrivateSubscribe(0) Directory(0)
        GroupStates(0) PrivateFetch(0) Will(0) Question(0) Bans(0)] values[encode] }
    methods! { ControlFrame; encode is_query decode from_bytes }
    members! { Data['static]; variants[Publish(0) Ack(0) Retain(0) RetainDone(0) Order(0) Settled(0)
        Entrust(0) EntrustShared(0) Kept(0) RetainMoved(0)] }
    members! { DirectoryFrame; variants[View(number view) Records(number sessions) Gone(number client epoch)
        Seen(number) Where(number request client epoch) Known(request is_all owners)]
        calls[telling(any(), any(), [])] }
    members! { FireStep; variants[Ask Yes No Later Done] }
    members! { FrameError; variants[Length(0) Incomplete Version(0) Kind(0) Body(0)] }
    members! { QuestionFrame; variants[Ask(number query) Answer(number status is_last bytes)] values[pieces
        encode] }
    members! { SessionFrame; variants[Req(request client clean joins epoch by) Unknown(request)
        Newer(request epoch) Begin(request epoch) Piece(request bytes) End(request is_last)
        Done(request client epoch) Closed(request) Refuse(request) Held(0) Fence(number)
        Fenced(number numbering through) Offer(0) NotTheirs(request) Lacking(request) Moved(request to)]
        calls[held([]) offers([])] }
    members! { WillFrame; variants[Entrust(number client epoch holders wait_ms is_away bytes) Revoke(client)
        Sweep(number) Fire(owner client epoch step)] }
}

mod cluster_frame_heartbeat {
    use ::flockmq::cluster::frame::heartbeat as module;
    items! { Heartbeat }
    members! { Heartbeat; variants[Ping(0) Pong(0)] }
}

mod cluster_frame_publish {
    use ::flockmq::cluster::frame::publish as module;
    items! { Publish }
    members! { Publish['static]; fields[seq qos retain expiry publisher topic properties payload]
        values[publication encoded_len encode] calls[new(any(), any(), || any())] }
}

mod cluster_groups {
    use ::flockmq::cluster::groups as module;
    items! { Elsewhere Ended GroupState Lost Order Orders Roll States Tried View }
    members! { Ended; fields[share settled qos] }
    members! { GroupState; fields[ready busy away full load since] values[UNKNOWN add members connected best
        count] }
    members! { Lost; fields[returned given_up] }
    members! { States; values[roll new set_own retell changes_since on_states review on_gone sweep
        next_snapshot look on_given on_done on_refused has_room has_connected] }
}

mod cluster_keyring {
    use ::flockmq::cluster::keyring as module;
    items! { Key Keyring Keys }
    members! { Key; values[derive bytes] }
    members! { Keyring; values[replace certificates] }
    members! { Keys; fields[own accepted] }
}

mod cluster_membership {
    use ::flockmq::cluster::membership as module;
    items! { ADDRESS_BYTES_MAX Advertised Gossip GossipError GossipSettings JOINED_MAX Member Membership
        NAME_BYTES_MAX RECENT_BYTES_MAX RECENT_MAX driver frame gossip }
    members! { GossipError; variants[Bind(listen error) Advertise(0) Length(what max) Start(0)] }
    methods! { Membership; members namesakes advertise join stop }
}

mod cluster_membership_driver {
    use ::flockmq::cluster::membership::driver as module;
    items! { MembershipDriver }
    members! { MembershipDriver; values[forget join is_draining is_forgotten renewal standings
        server_references running_peers is_flock_stopping heirs] }
}

mod cluster_membership_frame {
    use ::flockmq::cluster::membership::frame as module;
    items! { MemberFrame }
    members! { MemberFrame; variants[EarlierLife(0) Bye Forgotten(0)] }
}

mod cluster_membership_gossip {
    use ::flockmq::cluster::membership::gossip as module;
    items! { ADDRESS_BYTES_MAX Advertised Gossip GossipError GossipSettings JOINED_MAX Member Membership
        NAME_BYTES_MAX Namesake RECENT_BYTES_MAX RECENT_MAX seal tunnel }
    members! { Advertised; fields[digest have summary recent http forgotten clients draining leaving
        adoptions] }
    members! { Gossip; values[start local_address] }
    members! { GossipError; variants[Bind(listen error) Advertise(0) Length(what max) Start(0)] }
    members! { GossipSettings; fields[cluster_name listen advertise seeds interval keys tunnel] }
    members! { Member; fields[id incarnation name mesh_address heartbeat advertised] }
    methods! { Membership; members namesakes advertise join stop }
    members! { Namesake; fields[incarnation address heartbeat] }
}

mod cluster_membership_gossip_seal {
    use ::flockmq::cluster::membership::gossip::seal as module;
    items! { DATAGRAM_BYTES_MAX MESSAGE_BYTES_MAX Opened Opener Refused Sealer }
    members! { Opened; variants[Message(sender incarnation message) Partial Own] }
    members! { Opener; values[new set_keys open take_partials_lost] }
    members! { Refused; variants[Size Version Unsealed Replay OldIncarnation Twin Fragment] }
    members! { Sealer; values[new set_key seal] }
}

mod cluster_membership_gossip_tunnel {
    use ::flockmq::cluster::membership::gossip::tunnel as module;
    items! { Tunnel }
}

mod cluster_node_id {
    use ::flockmq::cluster::node_id as module;
    items! { NodeId NodeIdError }
    members! { NodeId; values[new as_u128 short] }
}

mod cluster_retained {
    use ::flockmq::cluster::retained as module;
    items! { ABSENCE_MAX Answer Arrival Ask BUCKETS Fetch FetchAnswer Found Hashes Lookup Missing News NoRoom
        Repair Replica RetainedStore Room bucket_of driver frame }
    members! { Answer; values[new of_deletions id look first pop pause] calls[first_body(any(), |_| any())] }
    members! { Arrival; variants[Live Repair Fetched(0)] }
    members! { Ask; fields[id peer buckets] }
    members! { Fetch; values[new on_asked on_found on_superseded on_done awaits close is_closed covers next] }
    members! { FetchAnswer; values[new id look pop pause] calls[first(any(), |_| any())] }
    members! { Missing; fields[topic stamp is_dead] }
    members! { News; variants[Newer Known Older Deleted] }
    members! { Repair; values[new on_digest on_gone on_progress on_arriving on_done on_timeout agrees
        is_in_step] calls[next(any(), any(), any(), |_| any())] }
    members! { Replica; values[new len is_empty tombstones get judge topics_before split_off_before put bury
        drop_entry hashes compare on_restarted recall_deletions collect bucket_len fingerprints missing] }
    methods! { RetainedStore; look_at search read_messages note drop_copies adopt_copies }
    members! { Room; fields[topics bytes] }
}

mod cluster_retained_driver {
    use ::flockmq::cluster::retained::driver as module;
    items! { RetainedDriver }
    members! { RetainedDriver; values[keeps_own_retained retained_is_elsewhere has_just_paused suspects
        stamp_publish keeps_copies_for] calls[fetch_retained(any(), any(), |_| ())] }
}

mod cluster_retained_frame {
    use ::flockmq::cluster::retained::frame as module;
    items! { FINGERPRINTS_MAX PrivateFetch PrivateSubscribe Retain RetainMoved RetainedData RetainedDigest
        RetainedFrame encode_retain_done }
    members! { PrivateFetch; fields[id filter] }
    members! { PrivateSubscribe; fields[id buckets] }
    members! { Retain['static]; fields[stamp ask publish] values[encoded_len encode] }
    members! { RetainMoved['static]; fields[stamp topic] values[encode] }
    members! { RetainedData['static]; variants[Retain(0) RetainDone(0) RetainMoved(0)] values[decode] }
    members! { RetainedDigest; fields[is_ready time hashes] }
    members! { RetainedFrame; variants[RetainedDigest(0) PrivateSubscribe(0) PrivateFetch(0)] }
}

mod cluster_routes {
    use ::flockmq::cluster::routes as module;
    items! { Applied Change DELTA_BYTES_MAX Delta Digest Holders LOG_BYTES_MAX Load NODES_MAX NodeIdx NodeSet
        Position RouteInfo RouteKey Routes Scan Scanned Shared Snapshot Tail Writer add_hashes }
    members! { Applied; variants[Advanced(0) Duplicate(0) Gap(have) Stale Own Forgotten Full] }
    members! { Change; variants[Advertise(0) Withdraw(0)] values[key] }
    members! { Delta; fields[owner since changes] values[end] }
    members! { Digest; fields[position count hash] }
    members! { Holders; fields[live has_own durable] }
    members! { NodeIdx; values[ME index] }
    members! { NodeSet; values[new insert remove contains is_empty len clear iter] }
    members! { RouteInfo['static]; fields[share durable live] }
    members! { RouteKey; fields[filter share durable] values[hash64 encoded_len_max] }
    members! { Routes; values[doubt listing clock start_load load finish_load sweep is_sweeping start_scan
        scan new me own_position advertise withdraw position announced digest digests is_forgotten tail
        snapshot on_delta on_snapshot mark_diverged on_incarnation set_live is_live forget forget_lives nodes
        shared holders live_nodes node index len is_empty routes_of]
        calls[for_each_match(any(), any(), |_, _, _| ()) list(any(), any(), |_, _| ())] }
    members! { Scan; values[digest take_snapshot] }
    members! { Scanned; variants[More All Gone] }
    members! { Shared; fields[share holders] }
    members! { Snapshot; fields[owner position keys] values[digest] }
    members! { Tail; variants[UpToDate Delta(0) SnapshotNeeded] }
    members! { Writer; fields[node incarnation] }
}

mod cluster_routing {
    use ::flockmq::cluster::routing as module;
    items! { driver frame snapshot sync table }
}

mod cluster_routing_driver {
    use ::flockmq::cluster::routing::driver as module;
    items! { RoutingDriver }
    members! { RoutingDriver; values[remote_groups remote_group recover_wanted advertise withdraw position
        reach] }
}

mod cluster_routing_frame {
    use ::flockmq::cluster::routing::frame as module;
    items! { RouteFrame }
    members! { RouteFrame; variants[Hello(own) HelloReply(own have) Delta(0) Ack(0) SnapshotBegin(0)
        SnapshotChunk(0) SnapshotEnd(owner) SnapshotResume(0) Pull(owner since) PullRefused(owner)] }
}

mod cluster_routing_snapshot {
    use ::flockmq::cluster::routing::snapshot as module;
    items! { Assembly AssemblyError SNAPSHOT_KEYS_MAX SnapshotBegin SnapshotChunk SnapshotFrames
        SnapshotResume }
    members! { Assembly; values[new owner standing on_chunk on_end] }
    members! { AssemblyError; variants[TooMany OutOfOrder Digest] }
    members! { SnapshotBegin; fields[owner digest] }
    members! { SnapshotChunk; fields[owner index keys] }
    members! { SnapshotFrames; values[new leads_to resume] }
    members! { SnapshotResume; fields[digest next hash] }
}

mod cluster_routing_sync {
    use ::flockmq::cluster::routing::sync as module;
    items! { Action AntiEntropy Settings }
    members! { Action; variants[Pull(from owner since)] }
    members! { AntiEntropy; values[new on_link on_digest on_claims on_claim on_gone on_progress on_refused
        deadline on_timeout lag] }
    members! { Settings; fields[lag_grace pull_timeout retry_min retry_max] }
}

mod cluster_routing_table {
    use ::flockmq::cluster::routing::table as module;
    items! { Applied Change DELTA_BYTES_MAX Delta Digest Holders LOG_BYTES_MAX Load NODES_MAX NodeIdx NodeSet
        RouteInfo RouteKey Routes Scan Scanned Shared Snapshot Tail Writer add_hashes }
    members! { Applied; variants[Advanced(0) Duplicate(0) Gap(have) Stale Own Forgotten Full] }
    members! { Change; variants[Advertise(0) Withdraw(0)] values[key] }
    members! { Delta; fields[owner since changes] values[end] }
    members! { Digest; fields[position count hash] }
    members! { Holders; fields[live has_own durable] }
    members! { NodeIdx; values[ME index] }
    members! { NodeSet; values[new insert remove contains is_empty len clear iter] }
    members! { RouteInfo['static]; fields[share durable live] }
    members! { RouteKey; fields[filter share durable] values[hash64 encoded_len_max] }
    members! { Routes; values[doubt listing clock start_load load finish_load sweep is_sweeping start_scan
        scan new me own_position advertise withdraw position announced digest digests is_forgotten tail
        snapshot on_delta on_snapshot mark_diverged on_incarnation set_live is_live forget forget_lives nodes
        shared holders live_nodes node index len is_empty routes_of]
        calls[for_each_match(any(), any(), |_, _, _| ()) list(any(), any(), |_, _| ())] }
    members! { Scan; values[digest take_snapshot] }
    members! { Scanned; variants[More All Gone] }
    members! { Shared; fields[share holders] }
    members! { Snapshot; fields[owner position keys] values[digest] }
    members! { Tail; variants[UpToDate Delta(0) SnapshotNeeded] }
    members! { Writer; fields[node incarnation] }
}

mod cluster_seal {
    use ::flockmq::cluster::seal as module;
    items! { DATAGRAM_BYTES_MAX Key MESSAGE_BYTES_MAX Opened Opener Refused Sealer }
    members! { Key; values[derive bytes] }
    members! { Opened; variants[Message(sender incarnation message) Partial Own] }
    members! { Opener; values[new set_keys open take_partials_lost] }
    members! { Refused; variants[Size Version Unsealed Replay OldIncarnation Twin Fragment] }
    members! { Sealer; values[new set_key seal] }
}

mod cluster_shared {
    use ::flockmq::cluster::shared as module;
    items! { Ended GroupSnapshot GroupState Lost NodeLoad Rejections RemoteGroup SharedDeliveries
        SharedDelivery States driver frame }
    members! { Ended; fields[share settled qos] }
    members! { GroupSnapshot; fields[views ticket] }
    members! { GroupState; fields[ready busy away full load since] values[UNKNOWN add members connected best
        count] }
    members! { Lost; fields[returned given_up] }
    members! { NodeLoad; fields[node state] }
    members! { Rejections; values[note of is_empty] }
    members! { RemoteGroup; fields[share nodes away] }
    members! { SharedDeliveries; values[new skip on_settled on_lost take_returned nodes len is_empty]
        calls[give(any(), any(), any(), any(), |_, _| any())] }
    members! { SharedDelivery; fields[share message tried receipt] }
    members! { States; values[roll new set_own retell changes_since on_states review on_gone sweep
        next_snapshot look on_given on_done on_refused has_room has_connected] }
}

mod cluster_shared_driver {
    use ::flockmq::cluster::shared::driver as module;
    items! { SharedDriver }
    members! { SharedDriver; values[has_ready is_spooled deliver_spooled spool_for_group roomiest
        next_snapshot peek_snapshot has_connected retell deliver deliver_untracked rename] }
}

mod cluster_shared_frame {
    use ::flockmq::cluster::shared::frame as module;
    items! { GroupStates Order SETTLED_MAX STATES_MAX SettledOrders SharedData SharedFrame }
    members! { GroupStates; fields[is_first states] }
    members! { Order['static]; fields[number least share filter publish] values[encoded_len encode] }
    members! { SettledOrders; fields[lost settled] values[encode] }
    members! { SharedData['static]; variants[Order(0) Settled(0)] values[decode] }
    members! { SharedFrame; variants[GroupStates(0)] }
}

mod cluster_spool {
    use ::flockmq::cluster::spool as module;
    items! { Entrusted Mark Purpose }
    members! { Purpose; variants[Deliver Retain(0) Share(0)] values[stamp share] }
}

mod cluster_stamp {
    use ::flockmq::cluster::stamp as module;
    items! { AHEAD_MAX Stamp StampClock TooFarAhead }
    members! { Stamp; fields[time node] values[unix_ms] }
    members! { StampClock; values[new stamp stamp_from observe] }
}

mod cluster_standby {
    use ::flockmq::cluster::standby as module;
    items! { CopiesStatus FillStep Filler StandbyHost StandbyStatus adopted_epoch board driver frame }
    members! { CopiesStatus; fields[wanted present sessions delayed adopting standbys] values[is_below] }
    members! { FillStep; variants[More Waiting Done] }
    methods! { Filler; step }
    methods! { StandbyHost; log begin_fill begin_supply queue_store read_staged begin_adoption collect deliver
        add_tail give_delayed_back admit is_unused reserve_unused is_reserved unused reserved end_reservation
        keep_delayed local_messages add_local_messages give_up set_owner_alive set_redirected note_received
        end_adoption expect_copies stop_expecting_copies keep_adoptions }
    members! { StandbyStatus; fields[id state lag_bytes] }
}

mod cluster_standby_board {
    use ::flockmq::cluster::standby::board as module;
    items! { Adopted }
    members! { Adopted; fields[owner position spooled_through unix_seconds] }
}

mod cluster_standby_driver {
    use ::flockmq::cluster::standby::driver as module;
    items! { StandbyDriver Verdict }
    members! { StandbyDriver; values[may_have_two_copies await_copies is_superseded recover expect_last_peers
        await_last_peers start_delayed await_verdict settle knows_own_adoption learn_adoptions adopted_delayed
        stay_for_adoption is_in_doubt may_get_tail clean_start_patience expects_two_copies has_unused is_used
        adoption_time await_session await_adoptions note_connected status sessions_out_of_reach shares_zone
        advice] }
    members! { Verdict; fields[spooled_through peers] }
}

mod cluster_standby_frame {
    use ::flockmq::cluster::standby::frame as module;
    items! { Answer Piece Progress Question Redirect Shortage StandbyFrame Tail }
    members! { Answer; variants[No Wait Done OwnerAlive Replica(0) Adopting(0) Adopted(0) AdoptedBy(0)
        Sessions(0) Unused] }
    members! { Piece; fields[number offset is_last bytes] }
    members! { Progress; fields[life stream through is_full is_refused is_retiring] }
    members! { Question; variants[Standing(0 1) Redirect(0) Messages(origin target batch)
        Session(client waited_ms) Connected(0 1) Adopter(life watermarks) Load Redirected(0) Tail(0) Copy(0)
        Zone(0) Seal(0) Merging] }
    members! { Redirect; fields[owner position routes age_ms is_done] }
    members! { Shortage; fields[life stream is_cut wanted] }
    members! { StandbyFrame; variants[Log(stream before piece) Progress(0) Dismiss Question(0) Answer(0 1)
        Shortage(0)] }
    members! { Tail; fields[owner client epoch user messages] }
}

mod cluster_sync {
    use ::flockmq::cluster::sync as module;
    items! { Action AntiEntropy Settings }
    members! { Action; variants[Pull(from owner since)] }
    members! { AntiEntropy; values[new on_link on_digest on_claims on_claim on_gone on_progress on_refused
        deadline on_timeout lag] }
    members! { Settings; fields[lag_grace pull_timeout retry_min retry_max] }
}

mod cluster_takeover {
    use ::flockmq::cluster::takeover as module;
    items! { Action Arrived Claimed Demand Failure MoveId OLD_MIN Older Search Takeover TakeoverReply
        TakeoverRequest Ticket Wish Yielded driver frame publishers session_registry }
    members! { Action; variants[Send(to frame) SendSession(id begin snapshot) Yield(0) Keep(client id)
        Withdraw(client id epoch) Install(request client epoch arrived) HearPeers(from request)
        AddTail(client epoch tail giver) EndArrival(client is_whole) Seek(client epoch) GiveUp(0)
        Tell(ticket claimed) Compare(at sessions) Announce(client) Released(request client) Failed(0)] }
    members! { Claimed; variants[Settled Lost NotTheirs Unavailable(0)] }
    members! { Demand; fields[clean by] }
    members! { Failure; variants[Timeout PeerDown Malformed] values[as_str] }
    members! { MoveId; fields[to request] }
    members! { Older; fields[client epoch is_over by] }
    members! { Search; fields[peers is_locating] }
    members! { Takeover; values[on_yielded on_stranded on_heard note_claimant epoch_of finish on_installed
        pause_fetches resume_fetches is_wanted on_takeover_reply on_withdrawn on_connected unconfirmed_tails
        on_tail_kept on_tail_unwanted on_late_messages on_found new on_frame on_draining on_gone
        on_nobody_there on_link on_timeout has_departures has_fetches is_idle]
        calls[claim(any(), any(), any(), any(), any(), |_| any(), any())
        on_located(any(), any(), any(), [], any(), any()) on_held_here(any(), any(), any(), [], any())
        on_offered(any(), any(), any(), any(), [], any())] }
    members! { TakeoverReply; variants[Nothing Ended(0) Newer(0) NotTheirs Session(0 1)] }
    members! { TakeoverRequest; fields[id client clean joins epoch by] }
    members! { Yielded; variants[Nothing Ended(0) Newer(0) NotTheirs Session(0 1)] }
}

mod cluster_takeover_driver {
    use ::flockmq::cluster::takeover::driver as module;
    items! { Claim TakeoverDriver }
    members! { Claim; values[epoch note settled] }
    members! { TakeoverDriver; values[send_late_messages flush_peers departures is_merging moves_sessions
        claim claim_for has_peers_to_ask hears_everybody has_heard_everybody_for may_be_old note_connected
        announce_session start_draining offer_sessions is_moving_sessions] }
}

mod cluster_takeover_frame {
    use ::flockmq::cluster::takeover::frame as module;
    items! { Applicant SessionFrame }
    members! { Applicant; variants[Unsaid Anonymous User(0) Tenant(0 1)] values[at login mountpoint user
        is_another_than] }
    members! { SessionFrame; variants[Req(request client clean joins epoch by) Unknown(request)
        Newer(request epoch) Begin(request epoch) Piece(request bytes) End(request is_last)
        Done(request client epoch) Closed(request) Refuse(request) Held(0) Fence(number)
        Fenced(number numbering through) Offer(0) NotTheirs(request) Lacking(request) Moved(request to)]
        calls[held([]) offers([])] }
}

mod cluster_takeover_publishers {
    use ::flockmq::cluster::takeover::publishers as module;
    items! { driver }
}

mod cluster_takeover_publishers_driver {
    use ::flockmq::cluster::takeover::publishers::driver as module;
    items! { PublishOrder }
    members! { PublishOrder; values[next_checkpoint begin_parting note_publish end_parting forget_session] }
}

mod cluster_takeover_session_registry {
    use ::flockmq::cluster::takeover::session_registry as module;
    items! { Action Fallback Located SessionRegistry Start driver frame }
    members! { Action; variants[Send(to frame) Tell(to number view sessions) Located(request at is_done)
        Fallback(0)] }
    members! { Fallback; variants[Unsettled Incomplete Late] values[as_str] }
    members! { Located; variants[Everywhere At(0)] }
    members! { SessionRegistry; values[ask on_timeout close new on_open on_close on_gone begin_telling note
        forget on_frame is_settled records is_used] calls[tell(any(), any(), [], any())] }
    members! { Start; fields[asks_everybody is_locating] }
}

mod cluster_takeover_session_registry_driver {
    use ::flockmq::cluster::takeover::session_registry::driver as module;
    items! { RegistryDriver }
    members! { RegistryDriver; values[note_session] }
}

mod cluster_takeover_session_registry_frame {
    use ::flockmq::cluster::takeover::session_registry::frame as module;
    items! { RegistryFrame }
    members! { RegistryFrame; variants[View(number view) Records(number sessions) Gone(number client epoch)
        Seen(number) Where(number request client epoch) Known(request is_all owners)]
        calls[telling(any(), any(), [])] }
}

mod cluster_wills {
    use ::flockmq::cluster::wills as module;
    items! { Action Bequest Fate WILL_BYTES_MAX WillOutcome WillReplica Wills driver frame }
    members! { Action; variants[Send(to frame) Place(to clients sweep) Publish(client bytes)
        Disarm(client epoch) Note(owner client epoch) Told(owner client) Count(0)] }
    members! { Fate; variants[Published GivenUp Refused TooLong] values[as_str] }
    members! { WillOutcome; variants[Published GivenUp Refused TooLong] values[as_str] }
    members! { WillReplica; fields[epoch wait is_away bytes] }
    members! { Wills; values[bequeath entrust on_claim on_down on_back on_ended on_left on_open on_close
        replicate replica_frame new on_frame is_idle held] calls[on_timeout(any(), any(), |_| any(), any())
        recover_spent(any(), [])] }
}

mod cluster_wills_driver {
    use ::flockmq::cluster::wills::driver as module;
    items! { WillDriver }
    members! { WillDriver; values[replicate] calls[recover_spent_wills(any(), [])] }
}

mod cluster_wills_frame {
    use ::flockmq::cluster::wills::frame as module;
    items! { PublishVote WILL_BYTES_MAX WillFrame }
    members! { PublishVote; variants[Ask Yes No Later Done] }
    members! { WillFrame; variants[Entrust(number client epoch holders wait_ms is_away bytes) Revoke(client)
        Sweep(number) Fire(owner client epoch step)] }
}

mod codec {
    use ::flockmq::codec as module;
    items! { AsReceived Auth ConnAck ConnAckProperties Connect ConnectProperties DecodeError Disconnect
        EncodeError FrameHeader Outgoing Packet PacketId PacketType PayloadFormat PropertyId ProtocolVersion
        PubAck PubComp PubRec PubRel Publish PublishProperties Qos REMAINING_LENGTH_MAX ReasonCode
        RetainHandling Run Sequel SubAck Subscribe SubscribeFilter SubscribeOptions UnsubAck Unsubscribe
        UserProperties Will WillProperties connect_version decode peek peek_in pingreq pingresp }
    members! { Auth['static]; fields[reason method data reason_string user] values[encode encoded_len] }
    members! { ConnAck['static]; fields[session_present reason properties] values[new encode encoded_len] }
    members! { ConnAckProperties['static]; fields[session_expiry receive_maximum maximum_qos retain_available
        packet_size_max assigned_client_id topic_alias_maximum reason_string user
        wildcard_subscription_available subscription_ids_available shared_subscription_available
        server_keep_alive response_information server_reference authentication_method authentication_data] }
    members! { Connect['static]; fields[version is_bridge clean_start keep_alive client_id will user_name
        password properties] values[new encode encoded_len] }
    members! { ConnectProperties['static]; fields[session_expiry receive_maximum packet_size_max
        topic_alias_maximum request_response_information request_problem_information user
        authentication_method authentication_data] }
    members! { DecodeError; variants[ReservedPacketType PacketTypeNotInVersion(0 1) InvalidFlags(0 1)
        PublishQos3 DupWithQos0 VariableByteIntegerTooLong VariableByteIntegerNotMinimal
        PacketTooLarge(total_len packet_size_max) Truncated TrailingBytes UnexpectedBody(0) InvalidUtf8
        NulInString UnknownProtocolName UnsupportedProtocolVersion(level answer_in) ReservedConnectFlag
        WillQos3 WillFlagsWithoutWill PasswordWithoutUserName ReservedConnAckFlags SessionPresentWithError
        UnknownProperty(0) PropertyNotAllowed(0 1) DuplicateProperty(0) PropertyValue(0 1) TopicAliasZero
        PacketIdZero EmptyTopic NoTopicFilter(0) NoReasonCodes(0) ReservedSubscriptionOptions SubscriptionQos3
        RetainHandling3 UnknownReasonCode(0) ReasonCodeNotAllowed(0 1) AuthenticationDataWithoutMethod
        AuthenticationMethodMissing] values[reason_code] }
    members! { Disconnect['static]; fields[reason session_expiry reason_string server_reference user]
        values[new encode encoded_len] }
    members! { EncodeError; variants[FieldTooLong(0) NulInString PacketTooLong(0) PropertyValue(0 1)
        PacketIdMismatch DupWithQos0 EmptyTopic PasswordWithoutUserName SessionPresentWithError
        PacketTypeNotInVersion(0 1) ReasonCodeNotAllowed(0 1) NoTopicFilter(0) NoReasonCodes(0)
        AuthenticationDataWithoutMethod AuthenticationMethodMissing] }
    members! { FrameHeader; fields[first_byte packet_type header_len total_len] }
    members! { Outgoing['static]; fields[dup qos retain topic packet_id message_expiry topic_alias
        subscription_ids forwarded payload] values[encoded_len encode encode_head] }
    members! { Packet['static]; variants[Connect(0) ConnAck(0) Publish(0) PubAck(0) PubRec(0) PubRel(0)
        PubComp(0) Subscribe(0) SubAck(0) Unsubscribe(0) UnsubAck(0) PingReq PingResp Disconnect(0) Auth(0)]
        values[encode encoded_len packet_type] }
    members! { PacketId; values[MIN MAX new get next] }
    members! { PacketType; variants[Connect ConnAck Publish PubAck PubRec PubRel PubComp Subscribe SubAck
        Unsubscribe UnsubAck PingReq PingResp Disconnect Auth] values[from_u8] }
    members! { PayloadFormat; variants[Unspecified Utf8] }
    members! { PropertyId; variants[PayloadFormatIndicator MessageExpiryInterval ContentType ResponseTopic
        CorrelationData SubscriptionIdentifier SessionExpiryInterval AssignedClientIdentifier ServerKeepAlive
        AuthenticationMethod AuthenticationData RequestProblemInformation WillDelayInterval
        RequestResponseInformation ResponseInformation ServerReference ReasonString ReceiveMaximum
        TopicAliasMaximum TopicAlias MaximumQos RetainAvailable UserProperty MaximumPacketSize
        WildcardSubscriptionAvailable SubscriptionIdentifierAvailable SharedSubscriptionAvailable] values[ALL
        from_u8] }
    members! { ProtocolVersion; variants[V31 V311 V5] values[protocol_name level has_properties] }
    members! { PubAck['static]; fields[packet_id reason reason_string user] values[new encode encoded_len] }
    members! { PubComp['static]; fields[packet_id reason reason_string user] values[new encode encoded_len] }
    members! { PubRec['static]; fields[packet_id reason reason_string user] values[new encode encoded_len] }
    members! { PubRel['static]; fields[packet_id reason reason_string user] values[new encode encoded_len] }
    members! { Publish['static]; fields[dup qos retain topic packet_id properties payload] values[new encode
        encoded_len] }
    members! { PublishProperties['static]; fields[payload_format message_expiry topic_alias response_topic
        correlation_data content_type subscription_ids user as_received] values[from_forwarded check
        forwarded] }
    members! { Qos; variants[AtMostOnce AtLeastOnce ExactlyOnce] values[from_u8] }
    members! { ReasonCode; variants[Success GrantedQos1 GrantedQos2 DisconnectWithWill NoMatchingSubscribers
        NoSubscriptionExisted ContinueAuthentication ReAuthenticate UnspecifiedError MalformedPacket
        ProtocolError ImplementationSpecificError UnsupportedProtocolVersion ClientIdentifierNotValid
        BadUserNameOrPassword NotAuthorized ServerUnavailable ServerBusy Banned ServerShuttingDown
        BadAuthenticationMethod KeepAliveTimeout SessionTakenOver TopicFilterInvalid TopicNameInvalid
        PacketIdentifierInUse PacketIdentifierNotFound ReceiveMaximumExceeded TopicAliasInvalid PacketTooLarge
        MessageRateTooHigh QuotaExceeded AdministrativeAction PayloadFormatInvalid RetainNotSupported
        QosNotSupported UseAnotherServer ServerMoved SharedSubscriptionsNotSupported ConnectionRateExceeded
        MaximumConnectTime SubscriptionIdentifiersNotSupported WildcardSubscriptionsNotSupported] values[ALL
        name from_u8 NormalDisconnection GrantedQos0 is_error granted has_return_code connect_return_code
        from_connect_return_code is_allowed_in] }
    members! { RetainHandling; variants[SendAlways SendIfNew DoNotSend] }
    members! { Run['static]; values[new single taken has_sequel] }
    members! { Sequel['static]; fields[packet_id payload] }
    members! { SubAck['static]; fields[packet_id reason_string user codes] values[encode encoded_len] }
    members! { Subscribe['static]; fields[packet_id subscription_id user filters] values[encode encoded_len] }
    members! { SubscribeFilter['static]; fields[filter options] }
    members! { SubscribeOptions; fields[qos no_local retain_as_published retain_handling] values[with_qos] }
    members! { UnsubAck['static]; fields[packet_id reason_string user codes] values[encode encoded_len] }
    members! { Unsubscribe['static]; fields[packet_id user filters] values[encode encoded_len] }
    members! { UserProperties['static]; values[iter is_empty] }
    members! { Will['static]; fields[topic payload qos retain properties] }
    members! { WillProperties['static]; fields[delay payload_format message_expiry content_type response_topic
        correlation_data user as_received] values[forwarded] }
}

mod codec_pingreq {
    use ::flockmq::codec::pingreq as module;
    items! { PINGREQ encode }
}

mod codec_pingresp {
    use ::flockmq::codec::pingresp as module;
    items! { PINGRESP encode }
}

mod config {
    use ::flockmq::config as module;
    items! { Basis CHOSEN Changed CliSettings Config ConfigError ConfiguredBridge Machine Overrides Places
        StoreSettings Values cli_settings http_bind http_token is_same_value keys load load_again load_for log
        read_password read_token }
    members! { Changed; fields[applied needs_restart] }
    members! { CliSettings; fields[node user password_file token_file cafile node_has_tls] }
    members! { Config; fields[data_dir store storage node_name cluster discovery server session broker auth
        identity bridges streams http log opentelemetry black_box places values warnings machine
        chosen_limits] values[effective adopt is_durable basis] }
    members! { ConfigError; values[unreadable key line] }
    members! { ConfiguredBridge; fields[prefix settings] }
    members! { Machine; fields[memory disk] values[here] }
    members! { Overrides; calls[with(any(), any(), any(), Some(text())) with_listeners(any(), any(), [])] }
    members! { Places; calls[error(any(), any(), text())] }
    members! { StoreSettings; fields[server tls prefix timeout assume_fsync] }
    members! { Values; values[changed_since iter] }
}

mod config_log {
    use ::flockmq::config::log as module;
    items! { Format Settings }
    members! { Format; variants[Text Json] }
    members! { Settings; fields[level format connections file rotation keep] }
}

mod hashing {
    use ::flockmq::hashing as module;
    items! { HashMap HashMapExt HashSet RandomState }
}

mod http {
    use ::flockmq::http as module;
    items! { Accounts BindError Changes Configuration Readiness Reload Reloaded Server Setting Settings State
        Token }
    members! { Accounts; values[renew renew_keys] }
    members! { BindError; fields[bind error] }
    members! { Changes; fields[allowed follows_bind accounts access has_data_dir configuration leave drain
        reload identity] }
    members! { Configuration; values[renew] }
    methods! { Readiness; obstacles }
    methods! { Reload; reload }
    members! { Reloaded; fields[users http_users applied needs_restart warnings] }
    members! { Server; values[bind with_tls address answer_probes start] }
    members! { Setting; fields[key value from] }
    members! { Settings; fields[bind allow_changes token users_file tls host_names] values[set_token
        changes_allowed] }
    members! { State; values[new with_changes with_certificates with_examiner with_archiver with_inviter
        with_tracer readiness with_readiness] }
    members! { Token; values[new expose] }
}

mod incidents {
    use ::flockmq::incidents as module;
    items! { Change Fingerprint Incidents Journal JournalEntry Kind Trouble Who remedy }
    members! { Change; variants[Connected Disconnected Refused] }
    members! { Fingerprint; fields[0] values[of] }
    members! { Incidents; fields[journal] values[tell_connections tells_connections tell on_takeover
        on_dropped last_of last_of_user refusals on_tick]
        calls[refused_within(any(), any(), any(), |_| any())] }
    members! { Journal; values[on_connected clear on_disconnected on_refused of take_connects] }
    members! { JournalEntry; fields[at change reason address] }
    members! { Kind; variants[Refused CutOff MessageRefused SubscriptionRefused OddTopic LargeMessage
        SharedName Slow] values[name] }
    members! { Trouble; fields[kind reason detail user address at] }
    members! { Who['static]; fields[client user address] }
}

mod log_position {
    use ::flockmq::log_position as module;
    items! { LogPosition }
    members! { LogPosition; fields[incarnation seq] values[NONE MAX start_of] calls[dot(any(), any())] }
}

mod logs {
    use ::flockmq::logs as module;
    items! { LINES_DROPPED file levels }
}

mod logs_file {
    use ::flockmq::logs::file as module;
    items! { LogFile Rotation of_process }
    members! { LogFile; values[start path finish] }
    members! { Rotation; variants[Size(0) Daily Never] }
}

mod logs_levels {
    use ::flockmq::logs::levels as module;
    items! { LEVELS Levels MODULES Module Override level module of_process }
    members! { Levels; values[directives_of install configured overrides configure set reset expire
        overridden] }
    members! { Override; fields[level until] }
}

mod message {
    use ::flockmq::message as module;
    items! { Body DeliveryOutcome DurabilityWait Expired Keep Message MessageId Outline Pledge Publication Qos
        ReadAhead Reading Receipt Room Settle Settled Step Steps StoredMessage Tag Wanted next_wanted
        stays_in_memory }
    members! { Body; variants[Here(0) Awaited Lost] }
    members! { DeliveryOutcome; variants[Done Refused(0)] }
    members! { DurabilityWait; values[add extend is_empty is_kept on_news] }
    methods! { Keep; has_kept on_kept }
    members! { Message; values[publication tag has_contents_of restore_tag topic payload qos retain expires_at
        expiring_at stored_as set_stored_as remaining_expiry bytes] }
    members! { MessageId; fields[node incarnation seq] values[tag] }
    members! { Outline; fields[serial qos expires_at publisher payload_len bytes] values[of] }
    members! { Publication['static]; fields[topic payload qos retain properties expires_at publisher tag]
        values[summary to_message to_sibling_of bytes remaining_expiry] }
    members! { Qos; variants[AtMostOnce AtLeastOnce ExactlyOnce] values[from_u8] }
    members! { ReadAhead; values[is_waiting clear] calls[get(any(), any(), || any())] }
    members! { Reading; values[new wanted settle is_settled] }
    members! { Receipt; values[new refuse] }
    members! { Room; variants[Full Away Queue Now] values[DOWNWARDS from_u8 below] }
    methods! { Settle; settle }
    members! { Settled; variants[Done Refused(0)] }
    members! { Step; variants[Accepted Received Delayed Forwarded Spooled Stored Adopted Queued Arrived Sent
        SentAgain SentAtMostOnce Acknowledged Rejected Moved Returned QueueFull OutboxFull PacketTooLarge
        Expired SessionEnded Doubled Offline LinkFull PeerMalformed RetainedFull PeerDown RewriteRefused
        TopicRefused NotAuthorized DelayedFull NodeStopped StorageFailing Unreadable SpoolFull SpoolTooOld
        PeerForgotten OutOfDate AuthUnavailable BridgeRejected BridgeLoop] values[name text is_drop named
        numbered] }
    members! { Steps; values[note note_run is_empty iter runs] }
    members! { StoredMessage; variants[InMemory(0) OnDisk(0)] values[in_memory qos expires_at expiring_at
        remaining_expiry publisher payload_len bytes bytes_in_memory] }
    members! { Tag; values[NONE of from_bits bits is_none plus] }
}

mod metrics {
    use ::flockmq::metrics as module;
    items! { Account Arrival BacklogMetrics CertificateLabels CopiesMetrics DROP_REASONS Departure DropReason
        FromLabel Fullness KindLabel Ledger Level Metrics PageReport PeerLabel Place RaftMetrics ReasonLabel
        ServerLabel Spans StateLabel TlsMetrics Traced }
    members! { Account; values[new metrics add remove settle] }
    members! { Arrival; variants[Published Retained Moved Recovered] }
    members! { BacklogMetrics; fields[slow] values[on_changed has_changed take_changed] }
    members! { CertificateLabels; fields[server file] }
    members! { CopiesMetrics; fields[wanted present lag_bytes log_bytes held_sessions held_bytes refused
        adoptions adopted_sessions] }
    members! { Departure; variants[Delivered Dropped Moved Returned Doubled] }
    members! { DropReason; variants[QueueFull OutboxFull PacketTooLarge Expired SessionEnded Doubled Offline
        LinkFull PeerMalformed RetainedFull PeerDown RewriteRefused TopicRefused NotAuthorized DelayedFull
        NodeStopped StorageFailing Unreadable SpoolFull SpoolTooOld PeerForgotten OutOfDate AuthUnavailable
        BridgeRejected BridgeLoop] values[step] }
    members! { FromLabel; fields[from] }
    members! { Fullness; variants[Low High Full] }
    members! { KindLabel; fields[kind] }
    members! { Ledger; values[difference report] }
    members! { Level; values[set_max add get fullness] }
    members! { Metrics; fields[incidents black_box spans tls backlogs connections connects connections_refused
        sockets sessions queued queued_bytes queued_memory_bytes outbox_bytes routes bytes_received bytes_sent
        packets_received packets_sent payload_bytes_received payload_bytes_sent throttled throttled_seconds
        retained_refused delayed messages_received messages_delivered messages_forwarded messages_from_peers
        ledger takeover_seconds] values[new dropped dropped_in_all encode encode_plain]
        calls[register::<flockmq_runtime::metrics::Counter>(any(), any(), any()) extension::<()>(any())] }
    members! { PageReport; fields[place came left held difference] }
    members! { PeerLabel; fields[peer] }
    members! { Place; variants[Sessions Delayed Links Spools Orders] }
    members! { RaftMetrics; fields[has_lease is_leader term applied claims log_bytes leases_lost] }
    members! { ReasonLabel; fields[reason] }
    members! { ServerLabel; fields[server] }
    members! { Spans; fields[exported dropped] values[turn_on is_on add take] }
    members! { StateLabel; fields[state] }
    members! { TlsMetrics; fields[days_left files_broken] }
    members! { Traced; fields[at tag step parent state topic publisher size] values[bytes] }
}

mod mosquitto {
    use ::flockmq::mosquitto as module;
    items! { Contents CopiedFile Database DatabaseError Host ImportError Launch Note Program Running Tally
        Target ThisHost Translation Version Weight }
    members! { Contents; fields[tally] values[new store] }
    members! { CopiedFile; fields[path text] }
    members! { Database['static]; fields[is_final] values[parse] }
    members! { DatabaseError; variants[Foreign Format(0) Damaged(0)] }
    methods! { Host; read list resolve has_ipv6 interface has_address name }
    members! { Launch; fields[version arguments sockets has_foreign_sockets] }
    members! { Note; fields[weight] }
    members! { Program; values[installed version] calls[start(any(), || any())] }
    members! { Running; values[find id working_directory may_listen_on launch program save stop] }
    members! { Tally; fields[retained sessions subscriptions waiting expired qos_0 invalid] }
    members! { Target['static]; fields[directory http] }
    members! { Translation; fields[config notes files database data_dir session_expiry_seconds_max] values[new
        of_launch] }
    members! { Weight; variants[Missing Remark] }
}

mod net {
    use ::flockmq::net as module;
    items! { BACKLOG TcpListener TcpStream TlsStream UdpSocket ask backoff clock descriptors dial_tls listen
        listen_in mesh names places turns }
}

mod net_ask {
    use ::flockmq::net::ask as module;
    items! { Access Answer AskError Method StatusCode ask ask_with encode encode_segment send }
    members! { Access; fields[authorization tls] }
    members! { Answer; fields[status body] }
    members! { AskError; variants[Connect(0) Tls(0) Talk(0) Request(0) Broken(0)] }
}

mod net_backoff {
    use ::flockmq::net::backoff as module;
    items! { Backoff }
    members! { Backoff; values[new next_pause reset] }
}

mod net_clock {
    use ::flockmq::net::clock as module;
    items! { both both_us now since_boot unix_ms unix_us }
}

mod net_descriptors {
    use ::flockmq::net::descriptors as module;
    items! { for_clients }
}

mod net_mesh {
    use ::flockmq::net::mesh as module;
    items! { TcpListener TcpStream UdpSocket shows_nobody }
}

mod net_names {
    use ::flockmq::net::names as module;
    items! { connect look_up look_up_all }
}

mod net_places {
    use ::flockmq::net::places as module;
    items! { Newcomer Place Places PutOut Source }
    members! { Newcomer; fields[source is_known must_replace] values[from] }
    members! { Place[()]; values[wait await_again] }
    members! { Places[()]; values[new without_grace take] }
    members! { Source; values[of] }
}

mod net_turns {
    use ::flockmq::net::turns as module;
    items! { begin on_sleep }
}

mod node {
    use ::flockmq::node as module;
    items! { Node Process Reloader Renewal all_metrics authenticator check check_store export_store
        import_store probe_bridge }
    members! { Node; values[start start_as id mqtt_addresses http_address reloader leave_requested renewal
        unavailable drain failed stop] }
    methods! { Process; read_config set_log_level take_inherited_access archiver }
    members! { Reloader; values[in_force reload] }
    members! { Renewal; variants[LaterLife(above) OtherNode(is_copy)] }
}

mod seeded_bugs {
    use ::flockmq::seeded_bugs as module;
    items! { BUGS Bug has }
    members! { Bug; variants[DroppedDelta GapIgnored NoDeduplication NoResend EarlySuback MaskKept
        FloorIgnored HurriedLeave RetainedUnasked ReleasesForgotten TailLost OldClaimWins SessionsKept
        DeletionIgnored SyncSkipped DamageIgnored QueueReversed ConnectionKept WillUntold QueueUnbounded
        LastPacketsForgotten EarlyWelcome EarlyAck TornEvent StaleAdopter StaleReplica SpilledCopyLost
        ShareNotRedirected RetainedUncopied StaleRetainedWins LoneRelease MovedSessionKept AbsentPeerSkipped
        LoneStart ZoneIgnored EarlyClaim LeaseIgnored ForgetfulVoter StreamPositionStale StreamReadEarly] }
}

mod server {
    use ::flockmq::server as module;
    items! { Acceptor BindError Carrier Door ForwardedHeader ForwardedSettings Listener Listeners Prepared
        ProxyRequirement Security Server Settings Shared Socket WebSocketSettings read_certificates wrap }
    members! { Acceptor; values[new with_certificates accept welcome] }
    members! { BindError; fields[key problem] }
    members! { Carrier; variants[Tcp Unix(path mode) Quic] }
    members! { ForwardedHeader; variants[XForwardedFor Forwarded] values[WORDS] }
    members! { ForwardedSettings; fields[proxies header] }
    members! { Listener; fields[name carrier bind is_ipv6_only connection_group tls websocket mountpoint
        connections_max handshakes_max connect_rate_max connect_wait_max connect_timeout proxies
        trusts_proxied_name proxy_requirement forwarded record_bytes_max session] values[UNIX_ADDRESS new kind
        shown_bind has_certified_users] }
    members! { Listeners; values[connections tracer grants prepare apply] }
    members! { ProxyRequirement; variants[Tls Certificate] values[WORDS] }
    members! { Security; fields[tls_version authority common_name subject user_name] }
    members! { Server; values[bind addresses certificates start] }
    members! { Settings; fields[listeners] values[can_become] }
    members! { Shared; values[start] }
    methods! { Socket; poll_read_ready hung_up poll_write_ready try_read has_bytes may_have_earlier_bytes
        look_at_bytes read_arrived try_write try_write_pieces keep_alive finish has_unsent poll_flush
        held_bytes framing_bytes client_address describe }
    members! { WebSocketSettings; fields[path origins] }
}

mod session {
    use ::flockmq::session as module;
    items! { Absent Ahead Anchor Backlog Change ClientId ClientIdError Closing Contents Copies Delivery Expiry
        Farewell History Incoming Joined Mountpoint MountpointError Negotiated Outbox Outlook Outstanding
        Overview Packets Page Place QueueRoom Queued ReadCopy Remains Request Returned Room Session Settings
        Slices Snapshot SnapshotError Subscription Tally Traffic Wait Will queued_bytes }
    members! { Absent; variants[Gone Unreadable] }
    members! { Ahead; values[add] }
    members! { Backlog; fields[queued queued_max queued_bytes queued_bytes_max unacknowledged
        unacknowledged_max outbox_bytes outbox_bytes_max] }
    members! { Change; variants[Kept(place copy id) Moved(from to) Transferred(from to)
        Sent(place id is_urgent) Released(place id message) Gone(place message) Forgotten(place) Subscribed(0)
        Unsubscribed(0) Outstanding(0) Replayed(0) Taken(0) Finished(0)] }
    members! { ClientId; values[parse assigned mounted unmounted as_str] }
    members! { ClientIdError; variants[Empty TooLong(len max)] }
    members! { Closing; variants[Ended TakenOver(continues)] }
    members! { Contents; fields[packets payload_bytes] }
    members! { Copies['static]; values[new of named id publication message own_all] }
    members! { Delivery['static]; fields[qos_max retain subscription_ids share receipt] }
    members! { Expiry; variants[AtClose After(0) Never] values[seconds is_persistent] }
    members! { Farewell; fields[will ends_at] }
    members! { History; calls[note_all(any(), [])] }
    members! { Incoming['static]; fields[qos packet_id is_too_large] values[publication] }
    members! { Joined; fields[expected direct came added doubled left_out] }
    members! { Mountpoint; values[parse as_str contains differ] }
    members! { Negotiated; fields[version client_id clean_start expiry user address grant keep_alive]
        values[new by_password by_exchange is_assigned turn_away will will_topic settings mountpoint drop_will
        set_will_topic client_packet_size_max silence_max connack_fits] }
    members! { Outbox; values[is_blank len is_empty set_closed set_queue_room take take_contents hold
        first_held is_held on_written clear has_sent_all take_tally take_traffic]
        calls[take_free(any(), |_| any()) restore(any(), bytes(), any())] }
    members! { Outlook; variants[Sent Waits(wait displaced) Offline OutboxFull QueueFull] values[room] }
    members! { Outstanding; fields[filter next until] }
    members! { Overview; fields[version expiry subscriptions backlog unreleased] }
    members! { Packets; values[len is_empty into_bytes as_one_chunk next_slices] }
    members! { Page; fields[here on_disk bytes through] }
    members! { Place; variants[Before Behind Last] }
    members! { QueueRoom; variants[Plenty Little Nothing] }
    members! { Queued; fields[message qos retain subscription_ids share id] values[bytes] }
    members! { Request['static]; variants[None Publish(0) Subscribe(packet_id filters)
        Unsubscribe(packet_id filters) Authenticate(method begins data) Disconnect] }
    members! { Returned; fields[share message receipt] }
    members! { Room; variants[Full Away Queue Now] values[DOWNWARDS from_u8 below] }
    members! { Session; values[doubt trust outlook backlog overview pending_bytes oldest queue_log replay
        promote set_awaits_replay has_ample_room set_observed observations give_up purge shared_filters room
        load offer take_waiting take_unacknowledged take_shared take_steps start_changes resume_changes
        stop_changes take_changes snapshot_of_self snapshot mountpoint set_limits from_snapshot
        snapshot_to_join discard_output join stay widen_dedup_window narrow_dedup_window newest_ids collect
        newest anchor count_direct hand_over enqueued shrink restate page queued_here has_spilled
        spilled_through spill next_spilled spilled_of take_read keep_shared_spilled new on_connected client_id
        outbox_bytes_max user settings version is_persistent topic_of subscriptions pending queued expired
        on_packet take_packet take_acknowledgements take_sequels on_published on_unpublished on_granted
        has_subscription subscription may_have may_subscribe on_removed on_subscribed on_subscribed_because
        on_unsubscribed on_authentication deliver deliver_retained takes_retained on_drained hold_queue
        release_queue say_goodbye say_where_to_go on_closed armed_will disarm_will on_subscribe]
        calls[on_read(any(), any(), |_, _| any(), any()) withhold(any(), |_| any(), any())] }
    members! { Settings; fields[listener mountpoint receive_maximum inflight_max inflight_bytes_max
        queue_len_max queue_bytes_max queue_drops_oldest outbox_bytes_max session_expiry_max keep_alive_min
        keep_alive_max longer_keep_alive_refused packet_size_max topic_alias_maximum topic_aliases_made_max
        response_information payload_format_check subscriptions_max topic_levels_max
        control_characters_refused topic_len_max client_id_len_max client_id_prefix assigned_id_prefix
        empty_client_id_allowed user_name_is_client_id mounts_client_ids versions payload_size_max
        message_rate_max byte_rate_max qos_max retain_available unavailable_retain_refused shared_available
        exclusive_available wildcard_available subscription_ids_available] values[screen PACKET_SIZE_MAX
        VERSION_WORDS set_packet_size_max set_qos_max takes_topic replaced_client_id mount_filter] }
    members! { Slices['static]; values[MAX as_slice] }
    members! { Snapshot; fields[user mountpoint expiry ends_in will subscriptions outstanding queue remains]
        values[doubt is_doubted reduce staged set_staged stage finish_staging into_tail of_user anchor
        anchored message_ids add_acknowledged of_will encode_will encode_subscription encode_outstanding
        add_unreleased add_unacknowledged add_spilled remove_spilled leave_out_newest set_stored_as
        take_missing supply append_new widen_dedup_window is_widened lasts is_session give_piece take_piece
        is_whole] calls[of_queue([]) withhold(any(), |_| any()) leave_out(any(), |_, _| any()) of_messages([])
        of_session([])] }
    members! { Subscription; fields[filter options id] }
    members! { Tally; fields[delivered expired too_large outbox_full offline queue_full withheld unreadable]
        values[dropped has_losses] }
    members! { Traffic; fields[published replayed done] }
    members! { Wait; variants[Away Window Outbox Behind] }
    members! { Will; values[author mountpoint bytes heading delay publication] }
}

mod session_log {
    use ::flockmq::session_log as module;
    items! { Away Contents Entry Head Later Log MalformedBatch Replica Restated SessionCopy Spooled Stamp
        encode }
    members! { Away; fields[ends_at will_at] }
    members! { Contents; fields[delayed spooled spooled_through taken] }
    members! { Entry; variants[Begun(0) Head(0 1) Changes(0 1) Ended(0) Delayed(0 1 2) Undelayed(0) Spooled(0)
        Unspooled(0 1) Taken(0 1) FillBegun Restated(0 1) Supplied(0 1) FillEnded Awaited(0 1)] }
    members! { Head; fields[client epoch clean_since away snapshot] values[encode_snapshot] }
    members! { Later; fields[message author] }
    methods! { Log; set_waker set_logging is_logging append take_batch on_copied on_uncovered on_covered
        request_batch on_superseded }
    members! { Replica; values[is_whole missing delayed_through cut_sessions disk_bytes queue_sizes client_of
        spill spill_long cut cut_again stored_in_flight on_read is_full bytes sessions has clients
        take_clients apply take_contents take_session] }
    members! { Restated; fields[head changes places] }
    members! { SessionCopy; fields[client epoch clean_since snapshot] }
    members! { Spooled; fields[peer place seq stamp share until message] }
    members! { Stamp; fields[time node] }
}

mod storage {
    use ::flockmq::storage as module;
    items! { AccessFile Away Ban Batch Condition Coverage DataDir DataDirError Disk Durability Engine
        EngineError Findings Head Incarnation LastWill Later Memory Moment OpenBatch Place Planned Recovered
        RecoveredSession Reserve Room Settings SpentWill Spooled Stamp Store Ticket Turn WillWrite Write
        Writer check export import note_alive seed unreadable }
    members! { AccessFile; values[open damaged path can_append append replace] }
    members! { Away; fields[ends_at will_at] }
    members! { Ban; fields[who stamp until reason is_lifted] }
    members! { Batch; values[put remove is_empty len iter] }
    members! { Condition; fields[shortage is_busy] }
    members! { Coverage; fields[life from] }
    members! { DataDir; values[open identity next_incarnation alive_at become_other set_store_aside
        set_identity] }
    members! { DataDirError; variants[Io(verb path error) InUse(0) Damaged(path problem)] }
    members! { Disk; values[open open_with] }
    members! { Durability; variants[Sync Async None] values[WORDS] }
    methods! { Engine; scan get get_all commit is_sweeping tend has_transient_read_errors }
    members! { EngineError; fields[0] }
    members! { Findings; fields[problems more_problems last_commit acknowledged_commit sessions subscriptions
        waiting retained delayed spooled entries] values[is_sound] }
    members! { Head; fields[client epoch clean_since away snapshot] values[encode_snapshot] }
    members! { Incarnation; fields[node incarnation] values[after of_other_node] }
    members! { LastWill; fields[number client epoch snapshot] }
    members! { Later; fields[message author] }
    members! { Memory; values[len is_empty] }
    members! { Moment; fields[now unix_ms] }
    members! { Planned; fields[at at_most] }
    members! { Recovered; fields[read_at sessions retained delayed spooled taken wanted bans last_wills
        spent_wills coverage adoptions] }
    members! { RecoveredSession; fields[number client epoch clean_since ends will snapshot places] }
    members! { Reserve; values[open] }
    members! { Room; fields[free file reserve] }
    members! { Settings; fields[durability flush_interval retained_memory_max disk_reserve] }
    members! { SpentWill; fields[owner client epoch] }
    members! { Spooled; fields[peer place seq stamp share until message] }
    members! { Stamp; fields[time node] }
    members! { Store; values[replicate is_replicated is_failing_but_copied open in_memory has_disk turn
        keep_batch_open ticket push has_written on_news clock on_next_commit on_written new_session
        takes_messages is_behind on_tick is_failing is_full is_waited_for is_synced obstacle close free]
        calls[read(any(), any(), any(), |_| ()) read_retained(any(), any(), |_| ())] }
    members! { Ticket; values[number of_number] }
    members! { WillWrite; variants[Armed(0) Over(number) Spent(0) Told(owner client)] }
    members! { Write; variants[Head(session head) Changes(session changes) Ended(session)
        Retained(topic stamp message) Delayed(serial due later) Undelayed(serial) Spooled(0)
        Unspooled(peer place) Taken(from place) Wanted(peer place changes) Unwanted(peer before) Banned(0)
        Unbanned(who) Will(0) Coverage(0) Adoptions(0)] }
    members! { Writer; values[run write] }
}

mod tasks {
    use ::flockmq::tasks as module;
    items! { Tasks spawn_for_library }
    members! { Tasks; values[new stopping stop failed shutdown] calls[spawn(any(), any(), async {})
        spawn_essential(any(), any(), async {}) compute(any(), any(), || ())] }
}

mod tls {
    use ::flockmq::tls as module;
    items! { Certificates ClientCertSettings Concern FileError KeyPairSettings Loaded MinVersion NodeConfig
        Settings UserNameField Watcher client_config demo explain_to_node provider user_name }
    members! { Certificates; values[name server_config node_config loaded replace] calls[new(text(), any())] }
    members! { ClientCertSettings; fields[ca is_required crl user_name] }
    members! { Concern; fields[server text has_expired] }
    members! { FileError; fields[path problem] }
    members! { KeyPairSettings; fields[cert key] }
    members! { Loaded; values[read read_for_node settings server_config expired] }
    members! { MinVersion; variants[Tls12 Tls13] values[WORDS] }
    members! { NodeConfig; fields[client server] values[accepts] }
    members! { Settings; fields[key_pair chain sni client_cert min_version admits_legacy_certificates]
        values[new of_node user_name] }
    members! { UserNameField; variants[CommonName DistinguishedName AlternativeName] values[WORDS] }
    members! { Watcher; values[new add alarms concerns start] }
}

mod tls_demo {
    use ::flockmq::tls::demo as module;
    items! { Authority Error Issued }
    members! { Authority; values[new own server client revoke] }
    members! { Issued; fields[cert key] }
}

mod topic {
    use ::flockmq::topic as module;
    items! { DELAY_PREFIX FilterError FilterIndex FilterTemplate FilterTemplateError LEVELS_MAX Mismatch
        NameError REWRITES_MAX Rewrite RewriteAction RewriteError RewriteRefusal Rewrites Rewriting ShareName
        Step SubscriptionFilter SubscriptionKind TOPIC_BYTES_MAX TemplateError TopicFilter TopicIndex
        TopicName TopicRef Unfilled Walk Whose split_delay }
    members! { FilterError; variants[Empty TooLong TooManyLevels Null MisplacedHash MisplacedPlus
        ShareNameEmpty ShareNameInvalid ShareWithoutFilter MisplacedShare MisplacedExclusive] }
    members! { FilterIndex[()]; values[new get get_mut remove len is_empty iter heap_bytes]
        calls[get_or_insert_with(any(), any(), || ()) intern(any(), any(), || ())
        walk(any(), any(), |_, _| ()) retain_slice(any(), any(), |_, _| any())
        for_each_match(any(), any(), |_| ()) for_each_matching_filter(any(), any(), |_, _| ())] }
    members! { FilterTemplate; values[parse is_shared fill] }
    members! { FilterTemplateError; variants[Template(0) Unfilled(0) Filter(0)] }
    members! { Mismatch['static]; variants[LeadingDollar Differs(number wanted found) NameEnds(number wanted)
        FilterEnds(number found)] }
    members! { NameError; variants[Empty TooLong Null Wildcard] }
    members! { Rewrite; values[new] }
    members! { RewriteAction; variants[All Publish Subscribe] }
    members! { RewriteError; variants[Source(0) Pattern(0) Target(0) TargetName(0) TargetOwn TargetFilter(0)]
        }
    members! { RewriteRefusal; variants[Unfilled(0) Name(0) Filter(0)] }
    members! { Rewrites; values[push is_empty for_name for_filter] }
    members! { Rewriting['static]; values[name filter] }
    members! { ShareName; values[parse as_str] }
    members! { Step['static, ()]; variants[Match(0 1) Cut(0) End] }
    members! { SubscriptionFilter; fields[kind filter] values[parse new text_len share] }
    members! { SubscriptionKind; variants[Plain Exclusive Shared(0)] }
    members! { TemplateError; variants[Unclosed UnknownGroup(0) ReservedGroup(0)] }
    members! { TopicFilter; values[parse as_str has_wildcards matches overlaps mismatch] }
    members! { TopicIndex[()]; values[new insert get get_mut remove len reserved_names is_empty iter iter_from
        matches matches_from] calls[retain(any(), |_, _| any()) for_each_match(any(), any(), |_, _| ())] }
    members! { TopicName; values[parse as_str as_ref] }
    members! { TopicRef['static]; values[parse as_str is_dollar is_reserved levels] }
    members! { Unfilled; variants[Nameless UnfitName TooLong] }
    members! { Whose['static]; fields[client_id user] }
}

mod trace {
    use ::flockmq::trace as module;
    items! { Progress RUNNING_MAX Target TooMany Trace TraceStep Tracer merge spans }
    members! { Progress; fields[left steps overwritten] }
    members! { Target; variants[Client(0) Topic(0)] values[new may_want wants] }
    members! { Trace; fields[id target started length] values[stop progress] }
    members! { TraceStep; fields[time_us node node_id seq kind packet client topic message peer detail]
        values[new of] }
    members! { Tracer; values[new round running start all find unix_us read run] calls[any(any(), |_| any())
        record(any(), |_| any(), any())] }
}

mod trace_merge {
    use ::flockmq::trace::merge as module;
    items! { Offset Page merge }
    members! { Offset; values[measured narrowed] }
    members! { Page; fields[first missed steps has_more complete_us] }
}

mod trace_spans {
    use ::flockmq::trace::spans as module;
    items! { Exporter Settings }
    members! { Exporter; values[new start] }
    members! { Settings; fields[endpoint cafile service_name sample_percent] values[endpoint] }
}

mod visible {
    use ::flockmq::visible as module;
    items! { quoted visible }
}
