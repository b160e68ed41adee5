; Logs and their replication.
;
; A log is a set of (index, term) pairs with a payload at every index. The sentinel (i0, t0) precedes the first entry. A
; leader's log only grows, so each term has one *term log*, `term_log`. An AppendEntries message therefore need not
; carry entries: it names the slice of the term log from `prev` to its last index (Taube et al., PLDI 2018).
;
; `dead t i` says that entry (i, t) can no longer reach a quorum in term t: every quorum contains a node that left t
; without acknowledging it. A dead entry stays dead. The invariants use `dead` instead of "there is a quorum that ...",
; which would alternate quantifiers between nodes and quorums and leave the decidable fragment. An entry that is not
; dead is *choosable* (Padon et al., OOPSLA 2017).
;
; The main argument: a node keeps each entry that it acknowledged unless the entry is dead (`accepted_kept`). Voters
; refuse a candidate whose log is behind theirs, so every later leader holds each choosable entry
; (`choosable_in_later_leaders`). A committed entry is not dead, which gives `leader_completeness`.
;
; Two relations of later files occur here. `(commit n i t)` says that n knows the entries up to i to be committed, with
; commit tag t (commitment.spec). `(base n b t)` says that n has purged its log up to b (compaction.spec).

(state entry (Node Index Term) Bool)          ; n's log has an entry of this term at i
(state payload (Node Index) Value)            ; the payload of that entry
(state last (Node Index) Bool)                ; the last index of n's log
(state matched (Node Term Index) Bool)        ; n has found that its log matches that of t's leader up to i
(state append_entries (Term Index Term Index) Bool) ; message: term, prev (index, term), last index
(state leader_commit (Term Index Term) Bool)  ; part of that message: term, commit index, commit tag (commitment.spec)
(state append_accepted (Node Term Index) Bool) ; message: n durably holds the log of t's leader up to i
(state heartbeat (Node Term Index Term) Bool) ; message to n: term, commit index, commit tag
(state term_log (Term Index Term) Bool)       ; history: the log of the leader of t
(state term_payload (Term Index) Value)       ; history: the payloads in that log
(state term_last (Term Index) Bool)           ; history: the last index of that log

(derived dead ((t Term) (i Index))
  (forall ((q Quorum)) (exists ((m Node)) (and (member m q) (past m t) (not (append_accepted m t i))))))

(init (forall ((n Node) (i Index) (x Term)) (= (entry n i x) (and (= i i0) (= x t0)))))
(init (forall ((n Node)) (= (payload n i0) (term_payload t0 i0))))
(init (forall ((n Node) (i Index)) (= (last n i) (= i i0))))
(init (forall ((n Node) (t Term) (i Index)) (not (matched n t i))))
(init (forall ((t Term) (p Index) (x Term) (e Index)) (not (append_entries t p x e))))
(init (forall ((t Term) (i Index) (x Term)) (not (leader_commit t i x))))
(init (forall ((n Node) (t Term) (i Index)) (not (append_accepted n t i))))
(init (forall ((n Node) (t Term) (i Index) (x Term)) (not (heartbeat n t i x))))
(init (forall ((t Term) (i Index) (x Term)) (= (term_log t i x) (and (= t t0) (= i i0) (= x t0)))))
(init (forall ((t Term) (i Index)) (= (term_last t i) (and (= t t0) (= i i0)))))

; --- actions ------------------------------------------------------------------------------------------------------

; The leader appends an entry, such as a command or a no-op.
(action propose ((n Node) (t Term) (l Index) (i Index) (v Value))
  (paper §5.3 §8) (core node/mod::append_own)
  (guard is_leader (leads n t))
  (guard own_last (last n l))
  (guard next_index (and (ilt l i) (forall ((j Index)) (=> (ilt j i) (ile j l)))))
  (set entry   ((m Node) (j Index) (x Term)) (or (entry m j x) (and (= m n) (= j i) (= x t))))
  (set payload ((m Node) (j Index)) (ite (and (= m n) (= j i)) v (payload m j)))
  (set last    ((m Node) (j Index)) (ite (= m n) (= j i) (last m j)))
  (set term_log     ((w Term) (j Index) (x Term)) (or (term_log w j x) (and (= w t) (= j i) (= x t))))
  (set term_payload ((w Term) (j Index)) (ite (and (= w t) (= j i)) v (term_payload w j)))
  (set term_last    ((w Term) (j Index)) (ite (= w t) (= j i) (term_last w j))))

; The leader sends the entries after p up to e, possibly none. They need not be durable at the leader.
(action send_append ((n Node) (t Term) (p Index) (pt Term) (e Index) (l Index) (c Index) (ct Term))
  (paper §5.3 D§10.2.1) (core node/replication::fill_pipeline)
  (guard is_leader (leads n t))
  (guard has_prev (entry n p pt))
  (guard not_purged (forall ((b Index) (s Term)) (=> (base n b s) (ile b p))))
  (guard has_slice (and (ile p e) (last n l) (ile e l)))
  (guard own_commit (commit n c ct))
  (set append_entries ((w Term) (i Index) (x Term) (j Index))
    (or (append_entries w i x j) (and (= w t) (= i p) (= x pt) (= j e))))
  (set leader_commit ((w Term) (i Index) (x Term)) (or (leader_commit w i x) (and (= w t) (= i c) (= x ct)))))

; A follower receives entries that do not conflict with its log, and appends those that it lacks. It skips purged
; entries without comparing them; the lemma `purged_agrees` shows that they match.
(action receive_append_extend
    ((n Node) (s Term) (t Term) (p Index) (pt Term) (e Index) (l Index) (c Index) (ct Term) (b Index) (bt Term))
  (paper §5.3 Figure2) (core node/follower::handle_append node/follower::append_after_agreement)
  (guard in_term (term n s))
  (guard term_not_stale (tle s t))
  (guard not_its_leader (not (leads n t)))
  (guard received (and (append_entries t p pt e) (leader_commit t c ct)))
  (guard own_base (base n b bt))
  (guard prev_matches (or (ilt p b) (entry n p pt)))
  (guard own_last (last n l))
  (guard no_conflict (forall ((k Index) (x Term))
    (=> (and (ilt p k) (ilt b k) (ile k e) (ile k l)) (= (entry n k x) (term_log t k x)))))
  (lemma purged_agrees ((i Index) (x Term)) (=> (ile i b) (= (entry n i x) (term_log t i x))))
  (lemma healed_prefix ((i Index) (x Term)) (=> (ile i e) (= (post (entry n i x)) (term_log t i x))))
  (set term      ((m Node) (w Term)) (ite (= m n) (= w t) (term m w)))
  (set voted     ((m Node) (d Node)) (and (voted m d) (or (not (= m n)) (= s t))))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set campaigned ((m Node) (w Term) (i Index) (x Term)) (and (campaigned m w i x) (or (not (= m n)) (= s t))))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w)))
  (set entry     ((m Node) (k Index) (x Term)) (or (entry m k x) (and (= m n) (ilt p k) (ile k e) (term_log t k x))))
  (set payload   ((m Node) (k Index)) (ite (and (= m n) (ilt p k) (ile k e)) (term_payload t k) (payload m k)))
  (set last      ((m Node) (k Index)) (ite (= m n) (= k (ite (ile e l) l e)) (last m k)))
  (set matched   ((m Node) (w Term) (j Index)) (or (matched m w j) (and (= m n) (= w t) (ile j e))))
  (set commit    ((m Node) (j Index) (x Term)) (or (commit m j x) (and (= m n) (= x ct) (ile j c) (ile j e)))))

; A follower receives entries that conflict with its log at index k0. It truncates its log and takes the leader's
; entries.
(action receive_append_truncate
    ((n Node) (s Term) (t Term) (p Index) (pt Term) (e Index) (c Index) (ct Term) (k0 Index) (x0 Term) (y0 Term)
     (b Index) (bt Term))
  (paper §5.3 Figure2) (core node/follower::append_after_agreement log::truncate)
  (guard in_term (term n s))
  (guard term_not_stale (tle s t))
  (guard not_its_leader (not (leads n t)))
  (guard received (and (append_entries t p pt e) (leader_commit t c ct)))
  (guard own_base (base n b bt))
  (guard prev_matches (or (ilt p b) (entry n p pt)))
  (guard conflict (and (ilt p k0) (ilt b k0) (ile k0 e) (entry n k0 x0) (term_log t k0 y0) (not (= x0 y0))))
  (lemma purged_agrees ((i Index) (x Term)) (=> (ile i b) (= (entry n i x) (term_log t i x))))
  (lemma truncates_nothing_choosable ((r Term) (i Index))
    (=> (and (append_accepted n r i) (term_log r i r) (ile k0 i)) (dead r i)))
  (lemma truncates_nothing_acknowledged ((i Index)) (=> (append_accepted n t i) (ilt i k0)))
  (lemma truncates_nothing_committed ((r Term) (i Index)) (=> (commit n i r) (ilt i k0)))
  (lemma healed_prefix ((i Index) (x Term)) (=> (ile i e) (= (post (entry n i x)) (term_log t i x))))
  (set term      ((m Node) (w Term)) (ite (= m n) (= w t) (term m w)))
  (set voted     ((m Node) (d Node)) (and (voted m d) (or (not (= m n)) (= s t))))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set campaigned ((m Node) (w Term) (i Index) (x Term)) (and (campaigned m w i x) (or (not (= m n)) (= s t))))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w)))
  (set entry     ((m Node) (k Index) (x Term))
    (ite (= m n) (or (and (ile k p) (entry m k x)) (and (ilt p k) (ile k e) (term_log t k x))) (entry m k x)))
  (set payload   ((m Node) (k Index)) (ite (and (= m n) (ilt p k) (ile k e)) (term_payload t k) (payload m k)))
  (set last      ((m Node) (k Index)) (ite (= m n) (= k e) (last m k)))
  (set matched   ((m Node) (w Term) (j Index)) (or (matched m w j) (and (= m n) (= w t) (ile j e))))
  (set commit    ((m Node) (j Index) (x Term)) (or (commit m j x) (and (= m n) (= x ct) (ile j c) (ile j e)))))

; A follower acknowledges a prefix that matches the leader's log, or the leader counts itself. In both cases the prefix
; must be durable.
(action accept_append ((n Node) (t Term) (e Index))
  (paper §5.3 Figure2 D§10.2.1) (core node/follower::handle_append node/mod::handle_persisted node/replication::advance_commit)
  (guard same_term (term n t))
  (guard term_durable (durable_term n t))
  (guard agrees (or (matched n t e) (and (leads n t) (exists ((l Index)) (and (last n l) (ile e l))))))
  (guard log_durable (forall ((w Write) (i Index) (x Term))
    (=> (and (surviving n w) (ile i e)) (= (disk_entry n w i x) (entry n i x)))))
  (set append_accepted ((m Node) (w Term) (j Index)) (or (append_accepted m w j) (and (= m n) (= w t) (ile j e)))))

; A heartbeat carries a commit index, but at most the index that its receiver has acknowledged.
(action send_heartbeat ((n Node) (t Term) (m Node) (c Index) (ct Term))
  (paper §5.2 Figure2) (core node/replication::heartbeat_where)
  (guard is_leader (leads n t))
  (guard own_commit (commit n c ct))
  (guard acknowledged (append_accepted m t c))
  (set heartbeat ((k Node) (w Term) (i Index) (x Term))
    (or (heartbeat k w i x) (and (= k m) (= w t) (= i c) (= x ct)))))

; The follower advances its commit index without comparing logs, because the entries that it acknowledged match.
(action receive_heartbeat ((n Node) (s Term) (t Term) (l Index) (c Index) (ct Term))
  (paper §5.2 Figure2) (core node/follower::handle_heartbeat)
  (guard in_term (term n s))
  (guard term_not_stale (tle s t))
  (guard not_its_leader (not (leads n t)))
  (guard received (heartbeat n t c ct))
  (guard own_last (last n l))
  (lemma agrees_up_to_commit ((i Index) (x Term)) (=> (ile i c) (= (entry n i x) (term_log t i x))))
  (set term      ((m Node) (w Term)) (ite (= m n) (= w t) (term m w)))
  (set voted     ((m Node) (d Node)) (and (voted m d) (or (not (= m n)) (= s t))))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set campaigned ((m Node) (w Term) (i Index) (x Term)) (and (campaigned m w i x) (or (not (= m n)) (= s t))))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w)))
  (set commit    ((m Node) (j Index) (x Term)) (or (commit m j x) (and (= m n) (= x ct) (ile j c) (ile j l)))))

; --- step properties ------------------------------------------------------------------------------------------------

; A dead entry stays dead.
(step dead_is_stable ((t Term) (i Index)) (=> (dead t i) (post (dead t i))))
; A term log never loses or changes an entry.
(step term_log_append_only ((t Term) (i Index) (x Term))
  (=> (term_log t i x) (and (post (term_log t i x)) (= (term_payload t i) (post (term_payload t i))))))
; A leader never loses or changes an entry of its log while it leads.
(step leader_append_only ((n Node) (t Term) (i Index) (x Term))
  (=> (and (leads n t) (post (leads n t)) (entry n i x))
      (and (post (entry n i x)) (= (payload n i) (post (payload n i))))))

; --- invariants: logs ---------------------------------------------------------------------------------------------

; A log has at most one entry at an index.
(invariant entry_unique      ((n Node) (i Index) (x Term) (y Term)) (=> (and (entry n i x) (entry n i y)) (= x y)))
; A log has at most one last index.
(invariant last_unique       ((n Node) (i Index) (j Index)) (=> (and (last n i) (last n j)) (= i j)))
; A log has no entry beyond its last index.
(invariant entry_below_last  ((n Node) (i Index) (x Term) (l Index)) (=> (and (entry n i x) (last n l)) (ile i l)))
; No entry in a node's log has a term above the node's current term.
(invariant entry_term        ((n Node) (i Index) (x Term) (t Term)) (=> (and (entry n i x) (term n t)) (tle x t)))
; Every log holds the sentinel.
(invariant entry_sentinel    ((n Node)) (entry n i0 t0))
; Up to an entry of term x, a log equals the term log of x.
(invariant log_follows_term_log ((n Node) (j Index) (x Term) (i Index) (y Term))
  (=> (and (entry n j x) (ile i j)) (= (entry n i y) (term_log x i y))))
; An entry of term x has the payload that the term log of x has at that index.
(invariant payload_follows_term_log ((n Node) (i Index) (x Term)) (=> (entry n i x) (= (payload n i) (term_payload x i))))
; The term log of t0 holds only the sentinel.
(invariant term_log_genesis  ((i Index) (x Term)) (= (term_log t0 i x) (and (= i i0) (= x t0))))
; A term log has at most one entry at an index.
(invariant term_log_unique   ((t Term) (i Index) (x Term) (y Term)) (=> (and (term_log t i x) (term_log t i y)) (= x y)))
; A term log has at most one last index.
(invariant term_last_unique  ((t Term) (i Index) (j Index)) (=> (and (term_last t i) (term_last t j)) (= i j)))
; A term log has no entry beyond its last index.
(invariant term_log_below_last ((t Term) (i Index) (x Term) (l Index))
  (=> (and (term_log t i x) (term_last t l)) (ile i l)))
; The term log of t has no entry of a term above t.
(invariant term_log_bound    ((t Term) (i Index) (x Term)) (=> (term_log t i x) (tle x t)))
; The terms of the entries never decrease along a term log.
(invariant term_log_monotone ((t Term) (i Index) (x Term) (j Index) (y Term))
  (=> (and (term_log t i x) (term_log t j y) (ile i j)) (tle x y)))
; Up to an entry of term x, any term log equals the term log of x.
(invariant term_log_nested   ((t Term) (j Index) (x Term) (i Index) (y Term))
  (=> (and (term_log t j x) (ile i j)) (= (term_log t i y) (term_log x i y))))
; An entry of term x has the same payload in every term log that holds it as in the term log of x.
(invariant term_payload_nested ((t Term) (i Index) (x Term)) (=> (term_log t i x) (= (term_payload t i) (term_payload x i))))
; Apart from t0, only a term with an elected leader has entries in its term log.
(invariant term_log_started  ((t Term) (i Index) (x Term)) (=> (and (term_log t i x) (not (= t t0))) (started t)))
; Apart from t0, only a term with an elected leader has a last index.
(invariant term_last_started ((t Term) (i Index)) (=> (and (term_last t i) (not (= t t0))) (started t)))
; The term log of every elected leader holds the sentinel (i0, t0).
(invariant term_log_sentinel ((t Term)) (=> (started t) (term_log t i0 t0)))
; While a node leads t, its log is the term log of t, with the same last index and payloads.
(invariant leader_log_is_term_log ((n Node) (t Term) (i Index) (x Term))
  (=> (leads n t)
      (and (= (entry n i x) (term_log t i x)) (= (last n i) (term_last t i))
           (=> (entry n i x) (= (payload n i) (term_payload t i))))))

; Two logs that share an entry are identical up to that entry.
(theorem log_matching ((n Node) (m Node) (j Index) (x Term) (i Index) (y Term))
  (=> (and (entry n j x) (entry m j x) (ile i j))
      (and (= (entry n i y) (entry m i y)) (=> (entry n i y) (= (payload n i) (payload m i))))))

; --- invariants: messages -----------------------------------------------------------------------------------------

; An append is from an elected leader, whose term log holds its prev entry, and does not end before prev.
(invariant append_is_slice   ((t Term) (p Index) (x Term) (e Index))
  (=> (append_entries t p x e) (and (started t) (ile p e) (term_log t p x))))
; An append ends within the term log of its term.
(invariant append_below_last ((t Term) (p Index) (x Term) (e Index) (l Index))
  (=> (and (append_entries t p x e) (term_last t l)) (ile e l)))
; An acknowledgement in t implies that t has a leader and that the sender's durable term is at least t.
(invariant accepted_reached  ((n Node) (t Term) (i Index)) (=> (append_accepted n t i) (and (reached n t) (started t))))
; An acknowledged index lies within the term log of that term.
(invariant accepted_below_last ((n Node) (t Term) (i Index) (l Index))
  (=> (and (append_accepted n t i) (term_last t l)) (ile i l)))
; A node has matched logs only with elected leaders of its current term or of earlier terms.
(invariant matched_in_term   ((n Node) (t Term) (i Index) (u Term))
  (=> (matched n t i) (and (started t) (=> (term n u) (tle t u)))))
; A matched index lies within the term log of that term.
(invariant matched_below_last ((n Node) (t Term) (i Index) (l Index)) (=> (and (matched n t i) (term_last t l)) (ile i l)))
; While a node is in t, the prefix that it matched in t equals the term log of t.
(invariant matched_is_term_log ((n Node) (t Term) (e Index) (i Index) (x Term))
  (=> (and (matched n t e) (term n t) (ile i e)) (= (entry n i x) (term_log t i x))))
; The receiver of a heartbeat has acknowledged the heartbeat's commit index in that term.
(invariant heartbeat_acknowledged ((n Node) (t Term) (i Index) (x Term)) (=> (heartbeat n t i x) (append_accepted n t i)))

; --- invariants: acknowledged entries are kept ----------------------------------------------------------------------

; While a node is in t, the prefix that it acknowledged in t equals the term log of t.
(invariant accepted_is_term_log ((n Node) (t Term) (e Index) (i Index) (x Term))
  (=> (and (append_accepted n t e) (term n t) (ile i e)) (= (entry n i x) (term_log t i x))))
; In every surviving state with term t, the prefix that the node acknowledged in t equals the term log of t.
(invariant accepted_is_on_disk ((n Node) (w Write) (t Term) (e Index) (i Index) (x Term))
  (=> (and (surviving n w) (append_accepted n t e) (disk_term n w t) (ile i e)) (= (disk_entry n w i x) (term_log t i x))))
; If a node acknowledged entry (i, t) in t, every surviving state of its disk holds the entry, unless it is dead.
(invariant accepted_survives ((n Node) (w Write) (t Term) (i Index))
  (=> (and (surviving n w) (append_accepted n t i) (term_log t i t)) (or (dead t i) (disk_entry n w i t))))
; If a node acknowledged entry (i, t) in t, its log holds the entry, unless the entry is dead.
(invariant accepted_kept     ((n Node) (t Term) (i Index))
  (=> (and (append_accepted n t i) (term_log t i t)) (or (dead t i) (entry n i t))))
; If n acknowledged the choosable entry (i, t) and holds a vote in a later term, the last entry in that candidate's
; request is at least as up to date as (i, t).
(invariant voted_covers_accepted ((n Node) (u Term) (c Node) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (term n u) (voted n c) (request_vote c u li lt) (append_accepted n t i) (tlt t u) (term_log t i t))
      (or (dead t i) (tlt t lt) (and (= t lt) (ile i li)))))
; As `voted_covers_accepted`, for a vote in a surviving state of n's disk.
(invariant disk_vote_covers_accepted
    ((n Node) (w Write) (u Term) (c Node) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (surviving n w) (disk_term n w u) (disk_vote n w c) (request_vote c u li lt)
           (append_accepted n t i) (tlt t u) (term_log t i t))
      (or (dead t i) (tlt t lt) (and (= t lt) (ile i li)))))
; As `voted_covers_accepted`, for the last entry with which n itself campaigns in a later term.
(invariant campaigned_covers_accepted ((n Node) (u Term) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (campaigned n u li lt) (append_accepted n t i) (tlt t u) (term_log t i t))
      (or (dead t i) (tlt t lt) (and (= t lt) (ile i li)))))
; As `voted_covers_accepted`, for a vote that n has sent.
(invariant vote_covers_accepted ((n Node) (u Term) (c Node) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (vote n u c) (request_vote c u li lt) (append_accepted n t i) (tlt t u) (term_log t i t))
      (or (dead t i) (tlt t lt) (and (= t lt) (ile i li)))))
; The leader of every term after t holds each choosable entry of term t.
(invariant choosable_in_later_leaders ((t Term) (u Term) (i Index))
  (=> (and (tlt t u) (started u) (term_log t i t)) (or (dead t i) (term_log u i t))))
