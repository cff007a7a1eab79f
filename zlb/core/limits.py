"""All bounds, with their reasons. Relations between them are asserted at the end."""

MS = 1_000_000
SECOND = 1_000 * MS

# What one message may hold.
MESSAGE_BYTES_MAX = 1 << 20
"""Largest message taken in. A report of `HITS_PER_REPORT_MAX` hits is 180 KiB, kernel parameters are 160 KiB."""
FRAME_BYTES_MAX = 4 * MESSAGE_BYTES_MAX
"""libzmq cuts a connection that sends more; between the two bounds the message is dropped and counted by us."""
NODE_ID_BYTES_MAX = 64
"""A CURVE key in Z85 is 40 characters; libzmq takes routing ids up to 255."""
ENDPOINT_BYTES_MAX = 256
"""DNS names end at 253 bytes, Unix socket paths at 107."""
PARAMS_BYTES_MAX = 160 * 1024
"""Packed kernel parameters: a prefix and a suffix of 64 KiB each, and room for the rest."""
TEXT_BYTES_MAX = 512
"""Details and reasons: a line or two for a person."""
HITS_PER_REPORT_MAX = 4096
"""Also what a kernel collects before it comes back; at 43 bytes a hit a report stays far below a message's bound."""
SPANS_PER_PART_MAX = 4096
"""Pieces of one lease in one report; slices are 100 ms, so a lease would have to run for minutes unreported."""
LEASES_PER_MESSAGE_MAX = 1024
"""Leases in one transfer, parts in one report, leases in one cancellation: 512 slots, each with one prefetched."""
LEASES_AHEAD_MAX = 64
"""Leases a worker holds ahead of each slot, however short they are: a request for more would name too many."""
ANCESTORS_MAX = 8
"""Levels of a job's tree: with 16 children each 10^9 peers."""
CHILDREN_MAX = 1024
"""Workers that one peer passes a job on to: its neighbours."""
PATTERNS_MAX = 4
"""Patterns of one lease: as many as a search loop tests at next to no cost."""
SAMPLES_PER_PART_MAX = 8_192
"""Samples of one pattern in one part. A coordinator asks for some 64 a lease, and 1,024 for spot checks."""
DIGEST_BYTES = 32
"""The length of SHA-256."""
CAPABILITIES_MAX = 256
"""Capability names in one handshake. Generous, because this release must accept those of all later ones."""

NEIGHBOURS_TOLD_MAX = 16
"""Endpoints a Welcome names: as many as a node explores."""

# Files that users supply.
LINE_BYTES_MAX = 1 << 20
"""One line of text: a task whose `PARAMS_BYTES_MAX` are all written as six-character JSON escapes still fits."""
TASK_FILE_BYTES_MAX = 512 << 20
"""A million tasks of 500 bytes. A task with a prefix, a digest and a range has about 170."""
BLANK_LINES_MAX = 100_000
"""Consecutive blank lines. An endless stream of them would take minutes to reach a byte limit."""
RECORDED_RUN_BYTES_MAX = 1 << 30
"""A million tasks take about 200 MB; the rest is room for load reports."""
BACKEND_FILE_BYTES_MAX = 4 << 20
"""Tens of thousands of servers with comments. A running gateway rereads the file, so it must stay small."""
PEM_BYTES_MAX = 1 << 20
"""A certificate chain has a few KiB, and a bundle of all public root certificates about 250 KiB."""

# Packages that a program requires on its workers.
REQUIREMENTS_FILE_BYTES_MAX = 1 << 20
"""Generated files are mostly comments."""
REQUIREMENTS_BYTES_MAX = 32 * 1024
"""They travel in one message. This is over a thousand pinned packages."""
VARIABLES_BYTES_MAX = 512 * 1024
"""A submitter's environment travels in one message. With a cluster's modules and shell functions it has about 50 KB."""
ENVIRONMENTS_MAX = 32
"""Cached virtual environments of one user. Those in use are never evicted."""
ENVIRONMENTS_BYTES_MAX = 10 << 30
"""Their total size. It has to hold a deep learning framework with its GPU libraries."""
FOREIGN_WHEEL_IDLE_SECONDS_MAX = 30 * 86_400
"""A submitter drops a package for another platform that no run has used for this long."""
VIEW_FILES_MAX = 2000
"""Installed files that a worker without an overlay links into its view. More would delay its first item."""
PACKAGE_ENTRANCES_MAX = 100
"""The modules and commands that a package's description names, so that the list of packages stays small."""
PACKAGE_LIST_BYTES_MAX = 1 << 20
"""The description of a submitter's Python packages. This is over ten thousand."""
PACKAGE_PLATFORMS_MAX = 32
"""The platforms for which one run describes its packages. Each may make the submitter download wheels."""
INDEX_ATTEMPTS_MAX = 8
"""uv names one package that an index lacks at a time. After so many, a machine asks the submitter for all."""
INSTALL_SECONDS_MAX = 3600
"""Enough for 400 MB at 1 Mbit/s. uv notices a dead connection much sooner."""
SOFTWARE_REQUESTS_MAX = 16_384
"""Files of software that one peer may ask for in a run. A large environment has a thousand packages."""
SOFTWARE_PLATFORMS_MAX = 4
"""Platforms that those requests may name. For each, the submitter may download a whole environment."""
PACKAGES_RECHECK_SECONDS_MAX = 60
"""How long a detached job uses an environment in place before it compares the files again."""
SOFTWARE_SURVEY_SECONDS_MAX = 600
"""How long the submission of a job waits for peers that are installing its software without the submitter's help."""
SOFTWARE_NOTICES_MAX = 256
"""Different reports about installations that a run prints."""
CONDA_CACHE_BYTES_MAX = 15 << 30
"""Conda archives and their unpacked files, most of which are also those of the cached environments."""
CONDA_SILENCE_SECONDS_MAX = 10
"""A conda channel that sends nothing for this long counts as unreachable."""
CONDA_SOLUTION_SECONDS_MAX = 7 * 24 * 3600
"""After this time, packages for another machine are solved again, because channels withdraw broken builds."""
INSTALL_ERROR_CHARACTERS_MAX = 360
"""Of the installer's output, so that it fits `TEXT_BYTES_MAX` together with the packages' names."""

# What one node holds.
EXPLORED_MAX = 16
"""Endpoints a node dials because neighbours mentioned them, unless it needs all: a full mesh above 16 nodes costs more
than it tells."""
COORDINATORS_DIALLED_MAX = 64
"""Coordinators of open jobs a peer dials, those of urgent jobs first: it works for a few of them at a time."""
PEERS_DIALLED_MAX = 32
"""Peers that a peer dials so that the grid hangs together; it aims at half of that."""
PEERS_MENTIONED_MAX = 64
"""Peers it could dial instead. HyParView keeps 30 for 10,000 peers."""
PEERS_KNOWN_MAX = 256
"""Peers whose endpoints are remembered for when no tracker answers, and that a command asks how they are. Each takes a
socket."""
PEERS_PER_ACK_MAX = 8
"""Endpoints of other peers that come with an acknowledged heartbeat: some 600 bytes with their keys."""
NEIGHBOURS_MAX = 1024
"""Nodes a node is linked with, and hears the publications of; one more that dials is refused as FULL. At two adverts a
second each they cost some 4 % of a core."""
LINKS_RESERVED = 64
"""Further links of a peer or tracker, so that volunteers cannot lock out those who run the grid."""
JOB_DEPTH_MAX = 3
"""Levels of jobs that were submitted from within calls. Each has slots of its own, which any submitter can claim."""
JOBS_PER_WORKER_MAX = 256
"""Jobs a worker keeps in mind; adverts of more are ignored until one ends."""
WORKERS_PER_JOB_MAX = 10_000
"""Workers one coordinator serves; at a report a second each this is what a Python process can take in."""
BANS_PER_JOB_MAX = 256
"""Bans that travel with a search to the trackers, and accusations that they keep of it: together under 100 KiB."""
WARNINGS_PER_JOB_MAX = 32
"""Different warnings of a search that reach its submitter, and that trackers keep: 16 KiB."""
ACCUSATION_BYTES_MAX = 200
"""The reason of an accusation, as trackers keep it."""
SLOTS_MAX = 512
"""Largest `--slots`: kernels are threads of one process."""
ORPHANS_MAX = 1 << 16
"""Intervals of a job that were searched for somebody who is gone, and wait for another coordinator: those of 16 reports
full of them."""
REPORTS_UNACKED_MAX = 16
"""Reports of a job in flight to its coordinator; when full, a worker gathers instead of sending."""
PIECES_UNREPORTED_MAX = 1024
"""Finished runs of a job not yet in a report; when full, a worker starts no more: back-pressure when hits are many."""
HITS_PER_PIECE = 256
"""A run counts once more towards that bound for each so many hits, so that at most 262,144 hits wait."""
UNVERIFIED_LEASES_MAX = 64
"""The latest leases of a worker, in which a hit that another worker reports shows that it was withheld."""
SETTLED_ENTRIES_MAX = 1 << 21
"""The ranges and hits of earlier leases that a coordinator keeps by author, to repeat a cheat's: at most 200 MB."""
AUTHORED_SPANS_MAX = 100_000
"""The ranges of one search whose authors outlast a restart: 8 MB in a tracker's memory, less than its hits may take."""
LATE_LEASES_MAX = 8_192
"""Expired and ended leases remembered, so that a late result can still be told from a stranger's, and judged by what
was asked of it. Some 1.5 KB each (bench/ledger.py)."""
SUBLEASES_REMEMBERED_MAX = 1_024
"""Ended subleases that a peer remembers of one job, for late reports: one for each peer below it."""
HITS_PER_JOB_MAX = 100_000
"""Hits the tracker keeps of a job: with their digests and finders some 6 MB of every snapshot."""
OPEN_JOBS_MAX = 1_024
"""Jobs of a tracker that have not ended; one more is refused. All of them are in each roster, some 100 KiB then."""
ENDED_JOBS_MAX = 1_024
"""Ended jobs a worker remembers, so that a late advert does not wake them, and a tracker, so that people find them."""
KEPT_JOBS_MAX = 1_024
"""Detached searches that are open, failed or unread. A tracker evicts none of them, so it refuses one more."""
EVICTED_JOBS_MAX = 65_536
"""Ids of evicted jobs that a tracker remembers, to tell them from mistyped ones: 600 KB in each snapshot."""

# Single tasks that move between peers.
NO_PROGRESS_NS = 5 * SECOND
"""A search without progress for this long says why. Idle peers ask for leases within two seconds."""
TASK_HOPS_MAX = 4
"""Moves of one task. Two choices need one, the best threshold rule two on average."""
TASK_VALUE_BYTES_MAX = 160 * 1024
"""The unused `value` of a task's result."""
DATA_BYTES_MAX = 1 << 30
"""Largest argument or result of a Python function, and what a peer keeps of them: an array that comes again is here."""
DATA_PIECES_MAX = 2_048
"""Pieces of the largest one, of 512 KiB each. Their hashes take 64 KiB."""
DATA_HOLDERS_MAX = 8
"""Neighbours, besides its source, that a peer fetches one argument from at the same time."""
DATA_DIALLED_MAX = 32
"""Endpoints that a peer dials in order to fetch arguments, relays included. Each fetch names up to eight."""
DATA_HOLDERS_TOLD_MAX = 64
"""Nodes that a source names to others that fetch the same: a newcomer is linked with some of them."""
TASKS_PER_MESSAGE_MAX = 256
TASKS_BYTES_PER_MESSAGE = 256 * 1024
"""Tasks or results that share a message, unless a single one is larger."""
TASKS_IN_FLIGHT_MAX = 1_024
"""Tasks given to one peer that it has not confirmed yet: four messages, so that none waits for an answer."""
TASKS_WINDOW = 4_096
TASKS_WINDOW_PER_SLOT = 64
"""Unfinished tasks that a submitter hands out, plus this many for each known slot. Peers scan their queues and
submitters resend tasks periodically, so without a window the cost would be quadratic."""
REQUEST_BYTES_MAX = (32 << 20) + 4_096
"""The packed arguments of a request, and its result: an array of 32 MiB with some small values. Peers and clients keep
them in memory, and a broken transfer starts again."""
REQUEST_MESSAGE_BYTES_MAX = REQUEST_BYTES_MAX + 16_384
"""Replaces `MESSAGE_BYTES_MAX` for the two messages that carry these."""
REQUEST_BATCH_MAX = 1_024
"""Requests in one call of a task. Clients keep two batches for each worker at the peers, which scan their queues."""
REQUEST_BATCH_BYTES_MAX = 256 << 20
"""The results of one such call together, which a peer reads into memory at once."""
REQUEST_REPLICAS_MAX = 32
"""Other replicas that a request names: twice the number of a peer's usual neighbours."""
REQUEST_STOP_NS = 25 * SECOND
"""How long a peer that stops lets running requests finish. Kubernetes kills a process after 30 s."""
REQUEST_FEEDS_BYTES_MAX = 256 << 10
"""The feed versions that a request names: those of 6,000 feeds, each of which has threads of its own."""
SERVED_TASKS_MAX = 256
"""Tasks that one peer serves. Their names are in each of its offers."""
TASKS_HELD_MAX = 100_000
TASKS_HELD_BYTES_MAX = 256 << 20
"""Tasks and requests that one peer holds for others, and their parameters; more are refused. Without parameters some
60 MB. The unfinished requests of one `Grid` have the same bounds."""

COPIES_MAX = 16
"""Peers that search each integer: more would not be believed more."""
PRIORITY_MAX = 9
PRIORITY_DEFAULT = 5

SPANS_PER_CHECKPOINT_MAX = 4_096
HITS_PER_CHECKPOINT_MAX = 2_400
"""News of one checkpoint: 74 KB of spans and 182 KB of hits at 76 bytes each, which fits an entry of the log."""
CREDITS_PER_CHECKPOINT_MAX = 64
"""Peers whose credit one checkpoint changes: up to 76 bytes each. That of others changes with the next ones."""
CREDITS_ALONE_MAX = HITS_PER_CHECKPOINT_MAX
"""A checkpoint with no other news gives the room of hits to credits, as a job's end waits until all are saved."""
CREDITED_PER_JOB_MAX = 1_000
CREDITED_MAX = 100_000
"""Peers whose credit trackers keep for each job, and for all jobs together: 30 bytes each. Further ones share one."""
CREDITED_TOLD_MAX = 10_000
"""Peers in one answer, which then takes 0.8 MB."""
HIT_DIGEST_BYTES = 64
"""The length of SHA-512."""
SCORE_BYTES_MAX = HIT_DIGEST_BYTES + 1
"""The score of a digest of n bits is at most 2**n."""
HIT_BYTES = HIT_DIGEST_BYTES + 12
TASK_RESULT_BYTES_MAX = 16 * 1024
"""The result of one call of a named task. It is in the trackers' log, and in every snapshot."""
RESULTS_BYTES_PER_JOB_MAX = HIT_DIGEST_BYTES * HITS_PER_JOB_MAX
"""Results of one job that trackers keep: as much as the longest digests of all hits it may have."""
TASK_RESULTS_BYTES = 128 * 1024
"""Results after which a run of calls ends, so that they fit one report."""
ROWS_BYTES_MAX = 128 * 1024
"""Rows of evidence in one checkpoint with few hits, and in one answer."""
ROW_SHARES_MAX = 1_024
"""Shares of one row: a row that grows is copied."""
SHARES_PER_JOB = 8_192
"""Shares in the certificate of a job at trackers, on average: that a fifteenth was skipped shows. The log keeps as
many, some 74 KB, for each doubling of what is done."""
ROWS_BYTES_PER_JOB_MAX = 12 << 20
ROWS_BYTES_PER_TRACKER_MAX = 64 << 20
"""Rows that a tracker keeps of a job and of all jobs, in every snapshot, too. Of a job with more there is no
certificate, nor of the oldest ones if all together have more."""
TRACKED_SUBWORKER_ROWS_MAX = 1 << 15
SUBWORKER_ROWS_MAX = 1 << 18
"""Rows of a certificate that name peers behind hubs, with and without trackers. Each may also split another row, so
they take up to 8 MiB at a tracker, or two fifths of the largest file. Further work through hubs gets one name."""

# Python calls.

RUN_GRACE_NS = 600 * SECOND
"""A peer and a submitter wait this long for each other, keeping calls and results: a laptop may be closed a while."""
NO_PEER_NS_MAX = 30 * SECOND
"""After the last peer that suits them is gone, calls wait this long for another, unless `wait` says otherwise."""
CALL_DEPARTURES_MAX = 10
"""A call fails when this many machines have stopped or vanished under it, because it may be what takes them down."""
RUNS_MAX = 256
"""Programs that one peer serves at once. Others wait."""
DEAD_RUNS_MAX = RUNS_MAX
"""Runs of crashed jobs and checkpointed maps that a machine remembers, so as to end them on its peers."""
RUN_BACKLOG_BYTES_MAX = 16 << 20
"""Undelivered output of a run on a peer. Beyond it, calls block when they print."""
CALL_FRAME_BYTES = 128 * 1024
"""A frame takes items until it has this size, which keeps it well below `MESSAGE_BYTES_MAX`."""
CALL_FRAMES_MAX = 512
"""Unacknowledged frames, or pieces, of one run on one peer. It bounds the receiver's reordering buffer."""
CALL_BYTES_IN_FLIGHT_MAX = 32 << 20
"""The same in bytes. The bus paces them; this only bounds what can no longer be cancelled."""
CALL_UNPACED_BYTES_MAX = 32 * 1024
"""Unacknowledged bytes beyond which small frames, which the bus does not pace, are merged: 1 s at 256 kbit/s."""
BATCH_BUFFERS_MAX = 4_096
"""Separate buffers of one batch, whose ids must fit a frame. Further ones stay inside the pickle."""
PREFETCHED_CALL_NS_MAX = 100 * MS
"""Longer calls wait for a free slot, unless the peer is distant: the gap between them hardly matters."""
PREFETCHED_BATCHES_MAX = 1_024
"""Batches of one run on one peer beyond which none is prefetched."""
RUNS_PER_DEVICE = 2
"""One runs, and the next waits in the driver, so that the device is never idle between them."""
DEVICES_MAX = 256
"""GPUs that one peer lends. Eight cards with seven MIG instances each are 56."""
LABELS_MAX = 32
"""Labels that a user gives to a peer or a call. They travel with each batch."""
GPU_WORKER_IDLE_NS = 2 * SECOND
"""After this time an idle worker gives its GPU to other programs. It ends, because only that frees the memory."""
UNPLACED_BATCHES_MAX = 16
"""Batches that may wait for a suitable peer while later ones overtake them."""
UNPLACED_CHOICES_MAX = 512
"""The same if they have different alternative labels, such as all pairs of 32, which must not hide a call for a free
peer."""
WORKER_QUEUE_MAX = 64
"""Batches in one worker process. Their tickets must fit one atomic write to a pipe."""
WORKERS_PER_SLOT = 2
"""Worker processes that are kept per slot even if little memory is free, so that two programs can take turns."""
EXTRA_WORKERS_MAX = 64
"""Further idle workers that are kept while memory is free. Each costs descriptors, and time at every dispatch."""
WORKER_IDLE_NS = 600 * SECOND
"""A peer's idle worker ends after this time, to free the memory of the lent machine."""
SANDBOX_MEMORY_SHARE = 0.5
"""Of the machine's memory, for all confined workers together. The owner keeps the rest."""
SANDBOX_PROCESSES_MAX = 512
"""Processes and threads in one sandbox: several thread pools on a large machine, but no fork bomb."""
SANDBOX_DISK_BYTES_MAX = 8 << 30
"""Inputs and undelivered results of all confined runs, in the peer's temporary directory."""
SANDBOX_FREE_SPACE_SHARE = 0.5
"""Of the free space there, if that is less. A full disk would stop the owner's programs too."""
SANDBOX_BLOB_BYTES_MIN = 64 * 1024
"""What each such file counts at least, which bounds their number."""
SANDBOX_REPLY_BYTES_MAX = 1 << 20
"""A confined worker's reply that is kept in memory. Honest ones stay near `TASK_RESULTS_BYTES` or below."""
SANDBOX_POLL_NS = 250 * MS
"""The period of measuring sandboxes. One core fills about 500 MB in this time."""
BATCH_NS_MAX = 250 * MS
"""A batch that turns out this slow ends after its current call, so that the rest can move, or be cancelled."""
MAP_READ_AHEAD = 8_192
"""Calls of a `map` whose input was read and whose results were not taken yet: 50 ms of calls that do nothing."""
MAP_INPUT_BYTES_MAX = 64 << 20
"""No more input is read while the pickled arguments that wait for a slot take this much."""
WATCHED_READS_MAX = 20_000
"""Read files whose contents a checkpoint compares. Each commit that adds one writes the whole list."""
WATCHED_FOLDERS_MAX = 2_000
"""Directories of a project in which a worker sees opens. After each item that writes, an overlay is mounted anew, and
each watch is set again. All of an account's programs share some 100,000 watches."""
READ_FILE_BYTES_MAX = 1 << 20
"""An input file up to this size is read at `submit`. A larger one is read while it is sent."""
SHARED_FILE_BYTES_MIN = 64 << 20
"""Calls get a read-only link to an input file of this size, as a copy for each would cost more than sending it."""
STORED_FILE_BYTES_MIN = 4096
"""From this size on, a peer is asked whether it has an input, and keeps it. Less is sent faster than asked for."""
CACHED_FILE_BYTES_MIN = 8 << 20
"""The same for volunteers."""
CACHED_FILES_BYTES_MAX = 32 << 30
"""What a store keeps without pins, or half of the disk's room if that is less. It holds the index of a genome."""
CACHED_FILES_MAX = 100_000
"""The same in entries. Eviction lists them all, which takes a second and 30 MB."""
FREE_INODES_MIN = 64
"""A disk with fewer counts as full, because a run needs some for its directories and locks."""
CACHED_FILE_NS_MAX = 7 * 24 * 3600 * SECOND
"""An entry that nobody has used for this long is evicted. It outlasts a long weekend."""
WATCHED_FILES_MAX = 2_048
"""Large entries that a process watches for writes instead of hashing them again: a quarter of Linux's least quota."""
MOVED_FILES_MAX = 64
"""Inputs of one run that items may have moved out of the store at a time. The peer keeps each of them open."""
FILE_SEGMENT_BYTES = 4 << 20
"""Peers fetch a file in segments of this size, each of which passes through memory. A transfer resumes at one."""
FILE_SEGMENTS_MAX = 24
"""Segments that a peer fetches at a time for one run. Each may be a whole batch of small files."""
FILE_WINDOW_BYTES_MAX = 24 << 20
"""The same in bytes, for all its runs together. It fills 1 Gbit/s at a round trip of 100 ms."""
FILE_WINDOWS_BYTES_MAX = 32 << 20
"""What a submitter lets all its peers fetch at a time, because the answers wait in its memory."""
FILE_BATCH_BYTES = 1 << 20
"""The usual size of a batch of small input files, which is sent again when one of them changes."""
UNDO_NS_MAX = 7 * 24 * 3600 * SECOND
"""How long the former versions of a job's files are kept. A mistake in a weekend's job is noticed by then."""
UNDO_FREE_BYTES_MIN = 16 << 20
"""Former versions leave this much of a disk free, for checkpoints and for the items that run here."""
UNDO_COPIED_BYTES_MAX = 1 << 20
"""A former version up to this size is copied to a state directory on another disk. A larger one stays on its own."""
UNDO_OWN_BYTES_MAX = 1 << 20
"""A replaced file up to this size that no item was sent may be handwritten, and is kept even on a full disk."""
UNDO_HASHED_BYTES_MAX = 32 << 20
"""A delivered file up to this size gets a digest. Reading a larger one again would slow its transfer noticeably."""
CALL_FILE_BLOBS_MAX = 65_536
"""Large files, and batches of small ones, of one call or grid. Their ids must fit a frame."""
PROJECT_BYTES_MAX = 20 << 30
PROJECT_FILES_MAX = 200_000
"""Every machine gets all of a project. More than this is usually the wrong directory, or data to send item by item."""
WORKFLOW_SMALL_FILE_BYTES_MAX = READ_FILE_BYTES_MAX
"""A Snakemake job gets such files without declaring them. They are read at once, before a temp() one is deleted."""
WORKFLOW_SMALL_FILES_MAX = 2_000
WORKFLOW_SMALL_BYTES_MAX = 64 << 20
"""Of those files together. Without a bound, the transfers would grow with the square of the number of samples."""
PROJECT_COPIED_BYTES_MAX = 128 << 20
PROJECT_COPIED_FILE_BYTES_MAX = 32 << 20
"""So much of a project's large files is copied at submission, and may then change. Each passes through the memory."""
IGNORE_FILE_BYTES_MAX = 1 << 20
"""Of a `.zlbignore`. Each of its lines is tried on each entry."""
OUTPUT_MANIFEST_BYTES_MAX = 16 << 20
"""The names of one call's output files, which the submitter reads into memory: about 200,000 of them."""
COMMAND_OUTPUT_BYTES_MAX = 4 << 30
"""The default for stdout, and for stderr, of one command, so that one which prints without end cannot fill the disk."""
PIPE_BLOCK_BYTES_MAX = DATA_BYTES_MAX
"""One block of `zlb run --pipe`, which travels as an argument."""
PIPE_WINDOW_BYTES = 64 << 20
PIPE_BLOCKS_PER_SLOT = 2
"""No more of stdin is read while the blocks whose output is not yet printed reach both of these."""
COMPARED_WHOLE_BYTES_MAX = 64 << 20
"""A run compares this much of the outside files that its commands name with a peer's replicas in full."""
COMPARED_SAMPLE_BYTES = 256 << 10
"""Of each further file, directory or pattern, it compares the sizes and this much of the contents."""
COMPARED_ENTRIES_MAX = 1_000
"""The entries that are compared of one directory tree or pattern."""
SCRIPT_PATHS_MAX = 20
"""The outside paths in a command's scripts that are checked for each item."""
FORMER_FILES_BYTES_MAX = 4 << 20
"""Of a peer's own files at one outside path, a worker holds this much in memory in case a command overwrites them."""
FORMER_FILES_OPEN_MAX = 8
"""Of the files beyond that, it holds this many open in case a command replaces or deletes them."""
SHARING_TOKENS_MAX = 32
"""The outside directories of a run that get a token or a stamped parent. Further ones share a common parent."""
SHARING_STAMPS_MAX = 1_000
"""Those that get a stamp, for which all earlier claims are listed. Further ones are known by inode and change time."""
FILE_CLOCK_SKEW_NS = 60 * SECOND
"""How far a file server's clock may lag behind the submitter's."""
DATA_RESULT_BYTES_MAX = 1 << 30
"""The results of one batch as plain data, which volunteers and verified calls return."""
DATA_VALUES_MAX = 2_000_000
"""The values in them, where an array counts as a few. It bounds the time and memory of decoding."""
DATA_DEPTH_MAX = 100
"""How deeply they may be nested. Decoding and comparing recurse."""
DATA_NOTICES_MAX = 256
"""Notices with one batch of a volunteer's results. So its first batch can report about 4,000 module variables."""
DATA_TEXT_MAX = 16 * 1024
"""Characters of the message, and of the traceback, of an exception among them."""
VOLUNTEER_BLOB_BYTES_MAX = DATA_RESULT_BYTES_MAX + (16 << 20)
"""Results and output files that a volunteer may send for one batch. The submitter stores twice that for it at most."""
VOLUNTEER_BLOBS_MAX = 4_096
"""Large results of a volunteer that wait for the ends of their batches, and ends that wait for their results."""
VOLUNTEER_OUTPUT_BYTES_MAX = 1 << 20
"""What one batch on a volunteer may print in the submitter's process. The rest is dropped."""
RECENT_BLOBS_MAX = 256
"""Functions and large arguments that are kept after their calls, in case the next calls use them too."""
RECENT_BLOB_BYTES_MAX = 128 << 20
"""The same in bytes. `Grid.put` keeps data of any size."""
KEPT_RESULTS_BYTES_MAX = 1 << 30
"""Large results that a peer keeps, of all programs, in case they become arguments. The largest fits `BulkData`."""
KEPT_RESULTS_MEMORY_DIVISOR = 4
"""They take at most this fraction of its unreserved memory, since most calls reserve none and still need some."""
KEPT_RESULT_NS = 600 * SECOND
"""How long one is kept unused. In a reduction it waits for the slowest of its siblings."""
PACKAGE_DATA_BYTES_MAX = 32 << 20
"""Data files of one of the program's packages that are sent to peers, smallest first."""

# Who belongs to a grid.
REVOKED_MAX = 4_096
"""Revoked machines in one signed list: 136 KiB, sent over each new link. Further ones stay in earlier lists."""
REVOKED_EXTRAS_MAX = 400
"""Signing keys in one such list, and also invitations. With them it still fits into one message."""
HOST_NAME_MAX = 64
"""The host name that a machine reports, for display only. Linux allows no longer one."""
GRID_NAME_MAX = 32
"""The name of a machine, for people. With fingerprint and number it fits a node id."""
ADDRESSES_TOLD_MAX = 4
"""Addresses of one machine in an invitation: cable, radio, and both kinds of IP."""
ADDRESSES_KEPT_MAX = 64
"""Addresses of other members in a grid file. They also tell which key to expect at a host."""
ADDRESSES_DIALLED_MAX = 6
"""The first of those are always dialled, and the rest if none answers. One that does leads to all others."""
HOST_ROUTES_MAX = 16
"""Endpoints of one added host that a process checks and dials through SSH. Any neighbour can name further ones."""
MEMBERS_MAX = 100_000
"""Certificates a grid's owner keeps track of: some 20 MB of JSON."""
CERTIFICATES_KNOWN_MAX = 4_096
"""Certificates a node remembers as checked, which takes 0.2 ms each: four for each neighbour there can be."""

CONNECTIONS_KNOWN_MAX = 8_192
"""Connections whose key is remembered between a greeting and the link: eight for each neighbour there can be."""
HANDSHAKES_PER_S_MAX = 500
"""Connections with keys a second that a node takes: each costs 0.3 ms, half of it in the reactor."""
MESSAGES_PER_WINDOW_MAX = 20_000
BYTES_PER_WINDOW_MAX = 64 << 20
"""Bytes that one node may send within a second over a link with keys: as many as a reactor can read. It can read 1 GiB
of data pieces, which is more than such a link carries."""
ROLE_REVIEW_NS = SECOND
"""How often a node with keys looks for expired certificates, and for a new revocation list on its disk."""
LINKS_PER_HOLDER_MAX = 256
"""Links of one member's key, or of the guests of one host: a quarter of `NEIGHBOURS_MAX`."""
GUEST_LINKS_MAX = 768
"""Links of all guests together, which leaves a quarter of `NEIGHBOURS_MAX` to members."""
PROBATION_PER_HOST_MAX = 512
PROBATION_MAX = 2_048
"""Connections without a member's certificate, from one host and in all: two for each link that guests may have."""
PROBATION_NS_MAX = 30 * SECOND
"""A connection that is still a stranger's after this time is closed. Joining takes a few round trips."""
PROBATION_BYTES_MAX = 2 * FRAME_BYTES_MAX
"""What a stranger or guest may send without completing a message, which has two frames at most."""
PROBATION_TOTAL_BYTES_MAX = 64 << 20
"""The same for all of them together."""
PROBATION_CHECK_NS = 50 * MS
PROBATION_CHECKS_MAX = 64
"""So many of these connections are measured in turn, this often: 1 % of a core. 50 ms are 6 MB at 1 Gbit/s."""
PORT_PROBES_MAX = 16
"""Machines that a peer tries to reach at once because they have asked whether others can."""
DENIALS_LOGGED_MAX = 1_000
"""Lines about what was denied, each once; what comes later is only counted."""

# A replicated log.
REPLICAS_MAX = 32
"""Voters and learners of one log: more than 7 voters only make commits slower."""
CLUSTERS_KEPT_MAX = 8
"""Clusters of trackers that a state directory remembers. A grid needs one; the others are left from experiments."""
ENTRY_BYTES_MAX = 256 * 1024
"""Largest command: a job with its parameters, or a checkpoint. Four of them still fit a message."""
BATCH_BYTES_MAX = 64 * 1024
"""Entries of one AppendEntries, unless a single one is larger: what a follower makes durable in one go."""
ENTRIES_PER_MESSAGE_MAX = 4096
"""Small entries of one AppendEntries: 64 KiB of them."""
SNAPSHOT_CHUNK_BYTES_MAX = 64 * 1024
"""The part of a snapshot that is lost with one message. A heartbeat behind it waits some 0.1 ms."""
SNAPSHOT_BYTES_MAX = 256 << 20
"""Largest state that is kept or taken in: it is whole in memory, and one BLOB of the store, which takes 10**9 bytes."""
SESSIONS_MAX = 10_000
"""Clients whose last command is remembered; beyond, the one that was quiet longest is forgotten."""
ASKS_PER_MESSAGE_MAX = 1_024
"""Asks of one TRACKER_REQUEST, and their replies."""
ASKS_BYTES_MAX = 256 * 1024
"""Asks or replies that share a message, unless a single one is larger."""
ASKS_WAITING_MAX = 100_000
"""Commands and queries a tracker has taken in and not answered; one more is refused as BUSY. Some 100 MB."""
DECLINED_JOBS_MAX = 8
"""In one heartbeat."""
BEATS_PER_MESSAGE_MAX = 1_024
"""As many as a tracker has neighbours, at 100 bytes each."""
APPENDS_IN_FLIGHT_MAX = 64
"""AppendEntries sent ahead of their replies to one follower: 4 MiB of log."""
LOG_NUMBER_MAX = (1 << 62) - 1
"""Largest term, index and log time (146 years in ns) that is taken in: the store's integers end at 2^63 - 1, and some
room is left to count on."""
TERMS_AHEAD_MAX = 1 << 32
"""Elections that a replica may have missed: two a second for 68 years. A message from further ahead is ignored, or one
lie would use up all terms there are."""
CLUSTER_IDS_MAX = 5
"""A cluster tells its id and those of the last four clusters that it goes on from: 12 digits each, dots between."""
COUNTS_LOST_MAX = 1_000_000_000
"""Rosters and epochs that were lost with the end of a log, where a cluster goes on from one directory: more than
there can have been."""
CLUSTERS_TOLD_MAX = 16
"""Other clusters a tracker tells its owner of, one line each: a stranger could make up any number."""

# Feeds.
FEED_VALUE_BYTES_MAX = 256 * 1024
"""One value of a feed: a block template, a roster or a page of configuration. Four of them fit a message."""
FEED_CHILDREN_MAX = 512
"""Sinks that one node of a pull tree serves itself; a referral names all of them."""
FEED_DEPTH_MAX = 64
"""Levels of a pull tree: with two children each, 10,000 sinks take 13. A path that is longer goes in a circle."""
FEED_PERIOD_NS_MIN = 10 * MS
"""Shortest poll period that one sink may ask of the nodes above it."""
FEED_UNREAD_MAX = 64
"""Updates that wait for a program which reads them slowly; the newest are kept. 16 MiB of the largest values."""
FEED_SERVERS_MAX = 16
"""Servers that push one feed: each sink has a link with all of them."""
FEED_REPLAY_MAX = 64
"""Updates that a server keeps for sinks that have missed some: a minute of them if there is one a second."""
FEED_ROWS_LOGGED_MAX = 2_048
"""Sinks of one pushed feed in the trackers' log: as many as its servers have at most, and as many that left last."""
FEEDS_LOGGED_MAX = 64
"""Pushed feeds in the trackers' log: with all their sinks 8 MB of every snapshot. Those that changed last stay."""
FEED_MOVES_MAX = 64
"""Sinks that move to less busy servers at a time."""
FEED_LINKS_MAX = 512
"""Endpoints that a node dials for all its feeds: publishers, parents, and nodes that it asks for a better place."""
GATEWAY_BACKENDS_MAX = 10_000
"""Servers that a gateway chooses from."""
GATEWAY_CLASSES_MAX = 1_024
"""Kinds of requests whose cost a gateway remembers, some 200 bytes each."""
GATEWAY_SILENCES_MAX = 64
"""Routes of one server whose unanswered requests a gateway counts: clients choose the routes."""
GATEWAY_CLASSES_TOLD_MAX = 64
"""Kinds of requests in one message between gateways: those seen last."""
GATEWAY_NAME_BYTES_MAX = 256
"""The address of a server, or a route."""
GATEWAY_SLOTS_MAX = 1_000_000
GATEWAY_WEIGHT_MAX = 1_000
"""The slots and the weight of a backend. More is likely a mistake."""
GATEWAY_QUEUE_MAX = 4_096
"""Requests that wait for a slot at one gateway. Each keeps a connection, and the first reads of its body."""
GATEWAY_QUEUE_RESERVE = 64
"""Requests of each pool or model that may wait although others have filled the queue."""
GATEWAY_TICKETS_MAX = 256
"""Waiting requests for the same backends that a gateway names to the arbiter. At most these start per round trip."""
GATEWAY_BUFFER_BYTES_MAX = 64 * 1024
"""Input that cannot be forwarded yet. Beyond it, a gateway stops reading from that client."""
GATEWAY_BODY_BYTES_MAX = 32 << 20
"""A body that a gateway holds to read its model: enough for a prompt with images."""
GATEWAY_BODIES_BYTES_MAX = 256 << 20
GATEWAY_MODEL_BYTES_MAX = 192 << 20
"""All such bodies, and those for one model, whose queue must leave room for the others."""
GATEWAY_BODY_KEYS_MAX = 1_024
"""Top-level keys of such a body. Each takes time in the event loop."""
GATEWAY_HEADERS_MAX = 128
"""Headers of one request or response, and likewise its trailers."""
GATEWAY_LINE_BYTES_MAX = 8_190
"""The target or one header of a request, as in Apache and gunicorn."""
GATEWAY_HEADER_BYTES_MAX = 64 * 1024
"""One header line of a backend's response. Security policies, cookies and lists of links can exceed the usual 8 kB."""

# Time.
STOP_NS_MAX = 50 * MS
"""A kernel looks at its stop flag at least this often."""
SLICE_NS = 100 * MS
"""A lease is hashed in runs of about this length: what is finished can be reported while the rest goes on, and a run
costs some 50 us beside its hashing."""
SHUTDOWN_NS_MAX = 2 * SECOND
"""A node that was asked to stop and has not finished by then is left."""

# Files.
FILE_PIECE_BYTES = 512 * 1024
"""The data of one write request, and the length of a data piece: half a message."""
FILE_READ_BYTES_MAX = 1 << 20
"""The data of one read request. Half of it is a quarter slower, and twice as much no faster (on loopback)."""
FILE_PATH_BYTES_MAX = 4096
"""A longer path is refused as UNIX does (ENAMETOOLONG)."""
FILE_LINKS_MAX = 40
"""Symbolic links that a file server follows in one path, as in Linux. More count as a cycle."""
FILE_CONNECTIONS_IDLE_MAX = 16
"""Connections of ended threads that a file client keeps for new ones: twice pyarrow's I/O threads."""
FILE_NAME_BYTES_MAX = 255
"""One name of a path."""
LISTING_ENTRIES_MAX = 2_000
"""Entries of a directory in one answer: with the longest names 0.7 MB."""
FILE_BATCH_MAX = 1_000
"""Small files in one request: a server handles them well before its client takes it for silent."""
FILE_READ_ATTEMPTS_MAX = 10
"""A download starts over when its file changes, but must end if the file changes all the time."""
PARTIAL_FILE_KEPT_NS = 7 * 24 * 3600 * SECOND
"""An unchanged temporary file then counts as abandoned. A long job may open its output days before it writes."""
COPY_TARGETS_MAX = 1_000
"""Directory copies whose target is remembered so that they can resume; each takes a disk block."""
FILE_REQUESTS_MAX = 2_048
"""Requests that a file server works on at the same time: `DRAIN_MAX` come at once. More are dropped, and come again."""
FILE_READING_BYTES_MAX = 2 * FILE_READ_BYTES_MAX
"""Data that a file server reads at a time. The next read begins when it is sent, so that it stays in the CPU's cache,
and a thousand simultaneous requests do not fill the memory."""
FILE_CLIENTS_MAX = 10_000
"""Clients whose last mutations a file server remembers; beyond, the one that was quiet longest is forgotten."""
FILE_REQUESTS_PER_CLIENT_MAX = 16
"""Requests a client has in flight: 8 MiB of pieces fill a link of 1 Gbit/s over 60 ms."""
FILE_READS_PER_CLIENT_MAX = 8
"""The same for reads, which are longer."""
FILE_QUESTIONS_PER_CLIENT_MAX = 128
"""The same for questions about a file. Their answers are short, and a server that is woken for many does more."""
FILE_REPLIES_QUEUED_MAX = 2 * FILE_QUESTIONS_PER_CLIENT_MAX
"""Answers that wait for one client: 256 MiB if it asks for contents and takes none. What is more is lost, and asked for
again. ZeroMQ hears of taken messages by half a queue at a time, hence twice what a client has in flight."""
OPEN_FILES_MAX = 256
"""Files a server keeps open between requests. This is only a hint: each may be closed at any time."""
DIRECTORIES_CACHED_MAX = 1_024
DIRECTORY_ENTRIES_CACHED_MAX = 500_000
"""Directories that a directory server remembers, and their entries together: some 200 MB. A larger one is alone."""
FILE_COPIES_BYTES_MAX = 10 << 30
"""Copies of other machines' files that are kept on this one."""
HANDLES_MAX = 32
"""Files that a process may have open through `zlb.files.posix`, as in the text the file service follows."""

# Output and state of a process.
OUTPUT_LINES_MAX = 1_000
"""Lines of a peer or tracker, or about progress, that wait for a stopped terminal. More are dropped. Some 100 KB."""
OUTPUT_BYTES_MAX = 4 << 20
"""Hits that may wait for a slow reader of stdout before their search waits too."""
OUTPUT_RETRY_NS = SECOND
"""A peer or tracker that cannot write to a full disk retries at this interval."""
OUTPUT_LAST_NS = SECOND
"""How long a peer or tracker, or a submitter after a second Ctrl-C, waits at its end for a stopped terminal."""
STATE_LAST_NS = 2 * SECOND
"""How long a process waits at its end for its state to be saved. That takes milliseconds, unless another process is
suspended while it holds the lock."""

# The bulk lane.
BULK_BYTES_MIN = 8 * 1024
"""Larger messages take the bulk lane. A smaller one blocks a link of 256 kbit/s for at most a quarter of a second."""
BULK_DATA_BYTES_MAX = MESSAGE_BYTES_MAX
"""The data frame of one message. Protocols cut larger buffers into pieces, at which a broken transfer resumes."""
BULK_WINDOW_BYTES_MIN = 2 * 1024
"""Sixteen such windows on one uplink of 256 kbit/s queue for a second."""
BULK_WINDOW_BYTES_FIRST = 16 * 1024
"""The window before anything is measured, about that of TCP."""
BULK_WINDOW_BYTES_MAX = 32 << 20
"""Fills 2.5 Gbit/s at a round trip of 100 ms."""
BULK_QUEUE_NS = 100 * MS
"""The queueing delay that a window aims at. Much less cannot be told from scheduling jitter."""
BULK_QUEUE_BYTES_MAX = 256 << 20
"""Messages that wait for one connection; more are lost. Most are views of buffers that the sender holds anyway."""
BULK_STREAMS_MAX = 4
"""Kinds of messages that one connection interleaves. The receiver holds an incomplete message of each."""
BULK_PARTIAL_BYTES_MAX = 256 << 20
"""Incomplete messages of all connections together."""
BULK_PARTIAL_PER_HOLDER_BYTES_MAX = 64 << 20
"""The part of that for one member's key, or for the guests of one host."""
BULK_PROGRESS_NS = 100 * MS
"""How often a node hears that a transfer is moving: half of the shortest retry timer."""
BULK_STALL_NS = 2 * SECOND
"""Protocols wait this long after the last progress before they retry: TCP needs about a second to recover from loss."""
BULK_PROBE_NS = SECOND
"""A sender that has had no acknowledgement for this long asks for one."""
BULK_IDLE_NS = 60 * SECOND
"""A lane is freed after this silence. TCP has given up by then."""

# Relays.
CIRCUIT_WINDOW_BYTES = 8 << 20
"""Unacknowledged bytes in one direction of a circuit: 80 MB/s at a round trip of 100 ms."""
CIRCUITS_MAX = 256
"""Circuits that end at one node. Each takes up to four descriptors."""
RELAYED_DIALLED_MAX = 224
"""Relayed endpoints that a node dials. With `PEERS_KNOWN_MAX` direct ones, they stay below `SOCKETS_MAX`."""
RELAYED_TOLD_MAX = 256
"""Relayed endpoints in one WELCOME, about 40 KB: more than a node dials."""
RELAY_CIRCUITS_MAX = 1_024
RELAY_BYTES_MAX = 256 << 20
"""Circuits through one relay, and their unacknowledged bytes together. One machine gets half of each."""
CIRCUIT_IDLE_NS = 60 * SECOND
"""A live link carries a keep-alive every few seconds, so a circuit that is silent for this long has been abandoned."""
SUBWORKERS_CREDITED_MAX = 4_096
"""Subworkers that one coordinator credits by name. The work of further ones counts for the peer that reported it."""
TEAM_NAMED_MAX = 32
"""Peers that a hub names as ready to search, and that a lease excludes. More than the members of any quorum."""
SUBWORKER_SPANS_MAX = 1_024
"""Intervals that one report attributes to subworkers: at most 90 KB."""

# The driver.
DRAIN_MAX = 1_000
DRAIN_BYTES_MAX = 8 << 20
"""Messages taken from one socket a wake-up, and how long they are together, so that none starves the others."""
FLOOD_BURST = 32
"""Messages that wait at once when a flood may have begun: half of `RECEIVE_QUEUE_MAX`."""
FLOOD_NS = 50 * MS
"""A flood is one that takes us longer than this without a pause. Honest bursts, as of a thousand heartbeats, end."""
FLOOD_DRAIN_MAX = 64
FLOOD_BYTES_MAX = 256 * 1024
"""Bytes read from a flooded socket at a time: some 3 ms of work, so that other sockets are read soon."""
FLOOD_REST = 9
"""A socket that one link keeps full is left alone this many times as long as it was just read, if others are linked:
what a flood costs us is a tenth of a core, and honest messages between come a few hundredths of a second late."""
FLOOD_REST_NS_MAX = SECOND // 2
"""But no longer than that: all links of the socket seem silent meanwhile, and after 1.5 s their tasks go to others. A
machine that is slow, and is given thousands of tasks at once, would else rest for seconds, and lose their owner."""
SEND_QUEUE_MAX = 10_000
"""ZeroMQ high-water mark of a link in messages; a full queue is a lost message, counted."""
RECEIVE_QUEUE_MAX = 64
"""Messages of a link that wait to be read, so that 64 MiB of each are in memory at most; others wait at their sender.
It cannot be changed while links come and go: libzmq 4.3.5 crashes then. A queue of 1,000 would let one link answer a
fifth more requests a second if 2,000 of them are under way at once; otherwise it is no faster (bench/bus.py)."""
SOCKETS_MAX = 512
"""Endpoints dialled at the same time: ZeroMQ takes 1,023 sockets a process, which may run several nodes."""
LOOKUPS_MAX = 64
"""Host names that are looked up at the same time, a thread each; strangers may mention any."""
DESCRIPTORS_MAX = 65_536
"""Open files of a process. `NEIGHBOURS_MAX` neighbours need 3,072; some containers allow 10^9, and some libraries loop
over all of them."""
DESCRIPTORS_RESERVED = 1_024
"""The last ones, at most a quarter, are kept for files, new links and child processes. As many connections may arrive
between two checks."""
BACKLOG = 4096
"""Connections waiting to be accepted: libzmq's 100 makes a join storm crawl at one retransmission a second."""
RATE_MAX = 1e18
"""Integers a second of one slot that anyone may claim; a fast GPU does 1e10."""
LOAD_NS_MAX = 366 * 24 * 3600 * SECOND
"""A year. A node that reports more is broken, or lies; averages of loads would be worth nothing."""
PAUSE_NS = SECOND
"""A process that is merely busy is never so late: it was stopped, or its machine slept."""
BEACON_BYTES_MAX = 512
"""An endpoint and two words; more would not fit any datagram for sure."""
BEACONS_HEARD_MAX = 512
"""Datagrams read between two beacons of our own, so that a flood costs next to nothing."""
HEARSAY_MAX = 8
"""Reports of others in one LOAD_UPDATE, some 40 bytes each. With 15 neighbours a peer then knows 120 more."""
AUTOMATIC_CHECKPOINT_KEPT_NS = 30 * 24 * 3600 * SECOND
"""How long a checkpoint that Ctrl-C left in the state directory waits to be resumed: longer than a holiday."""
RESUME_RANGES_MAX = 64
"""Ranges in the command that continues an interrupted search. With more, it names a file instead."""
DRAIN_NS_MAX = 3 * SECOND
"""How long a cancelled job waits for its workers' last reports: as long as a silent lease lives."""

PAYOUT_ACCOUNTS_MAX = 4_096
"""Pairs of worker and address in the payout window. Each job announces about 40 bytes per address."""
ANNOUNCEMENT_BYTES_MAX = 600 * 1024
"""A full window and as many creditors. It fits a TASK_TRANSFER."""
ADDRESS_CHARACTERS_MAX = 90
"""The limit of BIP 173."""
MERKLE_DEPTH_MAX = 32
"""A full block needs 15 levels."""
PAYOUT_BYTES_MAX = 8_000
"""Paying outputs of a coinbase, about 250, if the block has room."""
STRATUM_PAYOUT_BYTES_MAX = 600
"""The same with a Stratum server: stock ASIC firmware fails on coinbases over 750 bytes."""
MINING_TEMPLATES_MAX = 8
"""Recent templates, of up to 8 MB each, whose solutions are accepted."""
MINING_JOBS_MAX = 16
"""Range jobs that a miner runs or drains at once."""
RAW_BLOCKS_MAX = 1_000
"""Found blocks kept for a node that crashes before it has flushed them."""
RPC_ANSWER_BYTES_MAX = 32 << 20
"""The template of a full block has about 10 MB."""
COOKIE_BYTES_MAX = 4_096
"""A node's cookie has 75 bytes."""
POOL_LINE_BYTES_MAX = 256 * 1024
"""A Stratum job from a pool that pays thousands of outputs in its coinbase."""
POOL_SILENCE_NS_MAX = 300 * SECOND
"""Pools send a job about once a minute."""
SHARES_UNANSWERED_MAX = 4_096
"""A pool that leaves more unanswered is reconnected."""
STRATUM_LOGIN_NS_MAX = 30 * SECOND
"""From connecting to being ready for work, on either side."""
MINER_CONNECTIONS_MAX = 4_096
"""Stratum miners of one server. Each takes a descriptor and about 10 KB."""
MINER_CONNECTIONS_PER_HOST_MAX = 1_024
"""From one address, which may be a farm behind NAT. Others still find room."""
MINER_LINE_BYTES_MAX = 4_096
"""A share has about 200 bytes."""
MINER_UNREAD_BYTES_MAX = 32 * 1024
"""About ten jobs beyond the socket's own buffer."""
MINER_USERS_MAX = 16
"""User names on one connection, for proxies."""
MINER_SHARES_PER_JOB_MAX = 128
"""Remembered to detect duplicates. The miner gets a new job after half as many."""
MINER_REQUESTS_WASTED_MAX = 1_000
"""Requests in a row without a valid share: enough for a burst of stale ones."""
MINER_IDLE_NS_MAX = 1_800 * SECOND
"""Without a valid share. The difficulty has long reached its minimum by then."""

COUNT_MAX = (1 << 64) - 1
"""Largest count a message holds; whatever grows with what others say is cut to it before it is sent."""
INTEGERS_MAX = 1 << 64
"""Ranges end here: an integer fits 64 bits."""

assert MESSAGE_BYTES_MAX >= 64 * HITS_PER_REPORT_MAX + 32 * SPANS_PER_PART_MAX + PARAMS_BYTES_MAX
assert MESSAGE_BYTES_MAX >= 2 * HIT_BYTES * HITS_PER_REPORT_MAX + TASK_RESULTS_BYTES + TASK_RESULT_BYTES_MAX
assert LEASES_PER_MESSAGE_MAX >= 2 * SLOTS_MAX
assert NODE_ID_BYTES_MAX >= 13 * CLUSTER_IDS_MAX - 1
assert SLICE_NS >= 2 * STOP_NS_MAX
assert FEED_ROWS_LOGGED_MAX >= 2 * NEIGHBOURS_MAX
assert DATA_PIECES_MAX * FILE_PIECE_BYTES == DATA_BYTES_MAX
assert MESSAGE_BYTES_MAX >= 2 * (ENTRY_BYTES_MAX + BATCH_BYTES_MAX)
assert (
    1024
    + sum(
        (HIT_BYTES * HITS_PER_CHECKPOINT_MAX, 18 * SPANS_PER_CHECKPOINT_MAX, 76 * CREDITS_PER_CHECKPOINT_MAX)
    )
    <= ENTRY_BYTES_MAX
)

# -- the dashboard and browser volunteers

MAP_CELLS = 480
"""Cells in a job's range map: about 1 KB, and whole rows at several page widths."""
JOURNAL_TEXT_BYTES_MAX = 4_096
"""The end of an attempt's output, and of its traceback or stderr, that a journal keeps: about a screenful."""
JOURNAL_ARGUMENTS_BYTES_MAX = 16 * 1024
"""Larger arguments are recorded only by their description, so that a checkpoint does not copy the input."""
JOURNAL_BYTES_MAX = 256 << 20
"""The journal of one attached run without a checkpoint: about two million short items."""
JOB_RECORDS_MAX = 200
JOB_RECORDS_BYTES_MAX = 1 << 30
"""The records of ended jobs in a state directory, and their size."""
JOURNAL_PAGE_BYTES_MAX = 256 * 1024
ATTEMPTS_PER_PAGE_MAX = 2_000
"""A page of a journal is one message, which takes two seconds at 1 Mbit/s."""
JOURNAL_SEARCH_SPAN = 20_000
"""The attempts that one request searches for a text. Its keeper and the journal's writer wait meanwhile."""
JOBS_LISTED_MAX = 64
"""The jobs that a peer lists in one message. Each takes up to 10 KiB."""
RUNNING_ITEMS_MAX = 32
JOB_WARNINGS_MAX = 8
"""Warnings in the summary of a detached job, which has to fit a message. `zlb wait` prints more."""
JOB_WARNINGS_KEPT_MAX = 100
"""Warnings of a detached job that each later `zlb wait` repeats."""
FAILURE_GROUPS_MAX = 16
"""What the summary of a job names. It is written twice a second."""
JOB_PIECE_BYTES = 4 << 20
"""What one call carries to or from a keeper's disk. An interrupted transfer repeats a few of these."""
KEEPER_BYTES_MAX = 50 << 30
KEEPER_FREE_BYTES_MIN = 256 << 20
"""What a keeper stores for all jobs by default, and how much of its disk it always leaves free."""
REPLACEABLE_BYTES_MAX = 1 << 30
"""How much of the files that its outputs will replace a detached job reads at its submission, which takes a second or
two. Further files count as unchanged only while their times are."""
KEEPER_CALL_DEPTH = 16
"""The nesting depth whose slots the calls to a keeper's disk use. No program nests that deeply."""
MIRROR_CALL_DEPTH = KEEPER_CALL_DEPTH + 1
"""The same for a standby's calls. It makes the first ones within a call of the submitter."""
MIRROR_GRACE_NS = 15 * SECOND
"""`RUN_GRACE_NS` for those calls. They only read, so no worker needs to wait for a lost standby."""
MIRROR_BATCH_BYTES = 64 << 20
"""A standby commits what it has copied after about this much, so that the keeper's loss wastes little of it."""
JOB_HEARTBEAT_NS = SECOND
RESTING_HEARTBEAT_NS = 10 * SECOND
"""The pause between the heartbeats of a job's two copies, and the same while the job is queued or has ended."""
TAKEOVER_NS = 60 * SECOND
"""How long a standby waits for its keeper. A restart or a short outage of the network takes less."""
HEARTBEAT_GAP_NS_MAX = 30 * SECOND
"""The most that one missed heartbeat counts towards that. A longer gap means that the standby itself was suspended."""
QUEUE_FRONT_JOBS = 3
"""How many of a submitter's detached jobs wait for the same slots with a runner, which takes 32 MB."""
RUNNER_CRASHES_MAX = 5
"""How often a job's runner is started without any progress, before the job fails."""
GRANT_NS = 30 * 24 * 3600 * SECOND
"""How long a keeper may act for a submitter. A laptop that stays closed over the holidays is no reason to stop."""
GRANTS_KNOWN_MAX = 1024
"""Jobs for which a peer remembers the latest grant, so that it can refuse a former keeper."""
RETRY_WINDOW_NS = 30 * 24 * 3600 * SECOND
"""How long a collected job keeps its inputs for `zlb retry`. One failed item must not pin a project for ever."""

STATUS_ROWS_MAX = 64
"""Jobs, submitters, programs or accounts that a node reports to a dashboard each second."""
STATUS_PROGRAMS_MAX = 5
"""Programs whose counts of Python calls a peer remembers, so that a short one is still seen."""
PROGRESS_JOBS_MAX = 4
"""Maps and submitted functions in a program's progress report. Running ones come first."""
PROGRESS_PEERS_MAX = 3
"""Peers that get each report. One would do; the others stand in if it dies or a dashboard cannot reach it."""
TRACEBACK_BYTES_MAX = 1_500
"""Of the last failure of a job: about a dozen frames. Reports repeat it, over what may be a home uplink."""
TIMELINE_COLUMNS, TIMELINE_PEERS_MAX = 60, 8
"""A job's timeline, about 1 KB. The number of columns must be even. Further peers share a row."""
PROGRAMS_SHOWN_MAX = 128
"""Programs that a dashboard remembers."""
DEAD_PEERS_MAX, DEAD_PEER_NS = 64, 24 * 3600 * SECOND
"""Dashboards, peers and trackers list this many lost peers, for long enough to show what happened overnight."""
STATUS_WORKERS_MAX = 1_024
"""Workers in a JOB_STATUS, by credit: about 60 KB."""
STATUS_HITS_MAX = 20
"""The latest hits that a dashboard shows of each job. The commands print all of them."""
STATUS_PARAMS_BYTES_MAX = 4 * 1024
"""Parameters in a JOB_STATUS, which is sent every second. A dashboard cannot describe a job with longer ones."""
DASHBOARDS_MAX = 16
"""Dashboards that one node reports to."""
WEB_CONNECTIONS_MAX = 4_096
"""TCP connections to `zlb web`: all volunteers, and page loads besides."""
WEB_CONNECTIONS_PER_HOST_MAX = 256
"""TCP connections from one remote address, which may be a classroom behind NAT."""
WEB_VIEWERS_MAX = 64
"""Open dashboard pages. Each gets what has changed every second."""
WEB_MESSAGE_BYTES_MAX = 256 * 1024
"""A request body or a volunteer's message. A full result has about 100 KB."""
OUTSIDE_PATHS_MAX = 200
"""How many missed paths outside the project a batch reports, and how many written ones. Each takes some 150 bytes."""
OUTSIDE_READS_MAX = 8
"""How many of those that it has read. These are common on a shared disk, and the submitter looks at each."""
OUTSIDE_WARNINGS_MAX = 10
"""How many such places one program warns of."""
WEB_REQUESTS_PER_SECOND = 100
"""From one remote address, or on one volunteer's connection. Bursts may last ten seconds."""
WEB_SEARCHES_MAX = 16
"""Open searches that `zlb web` coordinates itself, each in a thread."""
BROWSERS_MAX = 1_000
"""Volunteers of one `zlb web`: about what one core can serve."""
BROWSER_SLOTS_MAX = 16
"""Cores of one volunteer."""
