//! Every public item of release 0.1.0 can still be imported by its path. The compiler is the check.
#![allow(unused_imports)]

macro_rules! importable {
    ($($($module:ident)::+ => $items:tt;)*) => {
        $(const _: () = { use dkv_models::$($module::)+$items; };)*
    };
}

importable! {
    actions => {Action, Asked, Kind, Way, kind_of};
    actors => {Action, Actors, Budgets, Ghost, Member, NO_PANIC, REFINES, State};
    budgets => {Budget, Counts, Left};
    bugs => {Bug, Injected, Killer, active, inject_everywhere, with_bug};
    ceiling => {Ceiling, of_stateright, of_the_search, under_stateright};
    check => {Order, Report, Verdict, check, check_all, check_by};
    commands => {Command, DELETE, Letters, Machine, NESTED, Node, OPEN_SESSION, Subject, View, sequence_of,
        tagged, text};
    configurations => {Configuration, DiskSync, LAST_PROPOSAL, Network, Set, all, named, of_set};
    configurations::counts => {BUILT_WITH, PATH, Pinned, file_with, grouped};
    converge => {ROUNDS_MAX, healed};
    difference => {Difference, States};
    exhaust => {Counters, Explored, exhaust};
    explorer => {TRACES, guide, saved_path_of, saved_paths, serve, serve_actors};
    gallery => {Gallery, Moment};
    guard => {guarded};
    hashed => {Hashed};
    history => {CLIENTS_MAX, Event, History, Knowledge, OPERATIONS_MAX, Operation, Outcome, Search};
    hunt => {Evidence, Found, Method, Verdict, hunt, hunt_all, play, quarry, scenario};
    hunt::table => {head, json, line, prepare, save, summary};
    interned => {Folding, Interned, Map, Mixed, Shared, Table, content_hash};
    layers => {ALL, Layer, budgets, named};
    links => {Link, LinkSet, Queue};
    local => {Effects, Event, Input, Outcome, Seen, Told, observe, run};
    meaning => {Meaning};
    memo => {Memo, Sizes, Stepping};
    model => {HOLDS, Replication};
    progress => {Pace, Watch, Watched, peak_bytes, per_second, process_seconds, resident_bytes, speed_text};
    promises => {Promises};
    properties => {ANSWERS_ARE_TRUE, BEGINS, Broken, CONVERGENCE, NO_PANIC, STEPWISE, TWINS};
    recorded => {Moment, Next, Window, is_recording};
    refinement => {Shown, Step, observe, observe_cluster, project};
    report => {Report, Verdict, program};
    requests => {change, change_of, known_as, known_to, proposal, proposal_of, read, read_of, transfer,
        transferee_of};
    sequences => {Sequences, Told};
    simulate => {Bound, Report, Tally, Violation, Walks, json, simulate, summary};
    spec => {Action, Cluster, Electorate, Links, Obey, Order, Replica};
    spec::explore => {Bounds, settled};
    state => {Executor, MEMBERS_MAX, Member, Packet, READS_MAX, Standing, State};
    steps => {Given, Steps};
    symmetry => {Renaming, Renamings, SYMMETRY, orbit};
    trace => {End, Played, Trace, budget};
    trees => {Change, Grown, Trees};
    walkthrough => {tell};
    witnesses => {Noted, Witness};
}
