; Logs, and the configurations in them.
;
; Every log is a prefix of some leader's log (`log_follows_term_log` in the `protocol` theory), so its last entry
; determines it. A log that ends with (l, y) holds (i, x) exactly if i <= l and the term log of y holds (i, x).
;
; `dead t c i` says that entry (i, t) can no longer reach a quorum of c: every such quorum contains a node that left t
; without acknowledging it. This alone is too weak, because the leader may move on to another configuration. So
; `lost t i` records that a leader of a later term lacks entry (i, t), whether or not that entry exists yet. The
; invariants show that a lost entry is dead in every configuration that t's leader can still reach.
;
; *Lost* thus describes what later leaders hold, and *dead* what quorums can still acknowledge. Neither means that a
; disk dropped the entry, which is the sense of `committed_never_lost`.
;
; `(agreed c t)` says that c is committed as of term t, and `committed_to` is the highest index that a term's leader
; committed (commitment.spec).

(state last (Node Index Term) Bool)           ; the last entry of n's log
(state append_accepted (Node Term Index) Bool) ; message: n durably holds entry (i, t), acknowledged in term t
(state term_log (Term Index Term) Bool)       ; the log of the leader of t
(state term_last (Term Index) Bool)           ; the last index of that log
(state inherited (Term) Index)                ; the last index of that log when the leader was elected
(state lost (Term Index) Bool)                ; a leader of a later term lacks entry (i, t)
(state in_force (Term Index Configuration) Bool) ; the latest configuration at entry (i, t)
(state current (Term Configuration Configuration) Bool) ; the last two configurations in the log of t's leader
(state holds (Term Configuration) Bool)       ; the log of t's leader contains the configuration
(state place (Configuration) Index)           ; the index of the configuration's entry
(state used (Configuration) Bool)             ; some leader has appended the configuration

(derived dead ((t Term) (c Configuration) (i Index))
  (forall ((q Quorum)) (=> (quorum_of c q)
    (exists ((m Node)) (and (member m q) (past m t) (not (append_accepted m t i)))))))

(init (forall ((n Node) (i Index) (x Term)) (= (last n i x) (and (= i i0) (= x t0)))))
(init (forall ((n Node) (t Term) (i Index)) (not (append_accepted n t i))))
(init (forall ((t Term) (i Index) (x Term)) (= (term_log t i x) (and (= t t0) (= i i0) (= x t0)))))
(init (forall ((t Term) (i Index)) (= (term_last t i) (and (= t t0) (= i i0)))))
(init (forall ((t Term) (i Index)) (not (lost t i))))
(init (forall ((t Term) (i Index) (c Configuration)) (= (in_force t i c) (and (= t t0) (= i i0) (= c c0)))))
(init (forall ((t Term) (p Configuration) (c Configuration)) (not (current t p c))))
(init (forall ((t Term) (c Configuration)) (= (holds t c) (and (= t t0) (= c c0)))))
(init (= (place c0) i0))
(init (forall ((c Configuration)) (= (used c) (= c c0))))

; --- actions ------------------------------------------------------------------------------------------------------

; The leader of t appends a command or a no-op. The action belongs to the term log and not to a node, so it stays
; enabled after the leader is deposed.
(action propose ((t Term) (l Index) (i Index) (p Configuration) (c Configuration))
  (paper §5.3 §8) (core node/mod::append_own)
  (guard leads (started t))
  (guard own_last (term_last t l))
  (guard next_index (ilt l i))
  (guard own_configuration (current t p c))
  (set term_log  ((w Term) (j Index) (x Term)) (or (term_log w j x) (and (= w t) (= j i) (= x t))))
  (set term_last ((w Term) (j Index)) (ite (= w t) (= j i) (term_last w j)))
  (set in_force  ((w Term) (j Index) (a Configuration)) (or (in_force w j a) (and (= w t) (= j i) (= a c)))))

; The leader appends configuration d, which enters a joint phase, leaves one, or changes learners. Its predecessor c
; must be committed. The code also waits until the leader has committed an entry of its own term. Single-server changes
; need that rule (the 2015 correction to the dissertation), but joint changes do not.
(action change_members ((t Term) (l Index) (i Index) (p Configuration) (c Configuration) (d Configuration))
  (paper §6 D§4.3)
  (core node/membership::handle_change_members node/membership::advance_configuration node/membership::append_configuration)
  (guard leads (started t))
  (guard own_last (term_last t l))
  (guard next_index (ilt l i))
  (guard own_configuration (current t p c))
  (guard committed (agreed c t))
  (guard allowed (follows c d))
  (guard unused (not (used d)))
  (lemma lost_is_dead_now ((j Index) (q Quorum))
    (=> (and (lost t j) (quorum_of d q)) (exists ((m Node)) (and (member m q) (past m t) (not (append_accepted m t j))))))
  (lemma lost_from_here_on ((j Index) (k Index)) (=> (and (lost t j) (ile i k)) (lost t k)))
  (set term_log  ((w Term) (j Index) (x Term)) (or (term_log w j x) (and (= w t) (= j i) (= x t))))
  (set term_last ((w Term) (j Index)) (ite (= w t) (= j i) (term_last w j)))
  (set in_force  ((w Term) (j Index) (a Configuration)) (or (in_force w j a) (and (= w t) (= j i) (= a d))))
  (set current   ((w Term) (a Configuration) (b Configuration)) (ite (= w t) (and (= a c) (= b d)) (current w a b)))
  (set holds     ((w Term) (a Configuration)) (or (holds w a) (and (= w t) (= a d))))
  (set place     ((a Configuration)) (ite (= a d) i (place a)))
  (set used      ((a Configuration)) (or (used a) (= a d))))

; A node takes the log of t's leader up to entry (e, y), from appends or from a snapshot. It may be any node, including
; a learner or the leader itself. It loses the entries that the leader lacks. A log that already holds (e, y) does not
; change.
(action receive_append ((n Node) (s Term) (t Term) (e Index) (y Term) (a Index) (b Term))
  (paper §5.3 §7 Figure2 D§4.2.1) (core node/follower::handle_append)
  (guard in_term (term n s))
  (guard term_not_stale (tle s t))
  (guard sent (and (started t) (term_log t e y)))
  (guard own_last (last n a b))
  (guard lacks_end (not (and (ile e a) (term_log b e y))))
  (lemma leader_has_accepted ((r Term) (i Index)) (=> (append_accepted n r i) (or (lost r i) (term_log t i r))))
  (lemma accepted_is_sent ((r Term) (i Index)) (=> (append_accepted n r i) (or (lost r i) (ile i e))))
  (set term       ((m Node) (w Term)) (ite (= m n) (= w t) (term m w)))
  (set voted      ((m Node) (d Node)) (and (voted m d) (or (not (= m n)) (= s t))))
  (set campaigned ((m Node) (i Index) (x Term)) (and (campaigned m i x) (or (not (= m n)) (= s t))))
  (set candidate  ((m Node)) (and (not (= m n)) (candidate m)))
  (set last       ((m Node) (i Index) (x Term)) (ite (= m n) (and (= i e) (= x y)) (last m i x))))

; A node installs a snapshot of entries that the leader of r committed. Installing takes time, so the node may be in a
; later term by then, and may be a candidate.
(action install_snapshot ((n Node) (s Term) (r Term) (e Index) (y Term) (a Index) (b Term))
  (paper §7 Figure13) (core node/snapshot::handle_snapshot_installed log::compact)
  (guard in_term (term n s))
  (guard term_adopted (tle r s))
  (guard committed (and (started r) (term_log r e y) (ile e (committed_to r))))
  (guard own_last (last n a b))
  (guard lacks_end (not (and (ile e a) (term_log b e y))))
  (lemma snapshot_has_accepted ((t Term) (i Index)) (=> (append_accepted n t i) (or (lost t i) (and (ile i e) (term_log r i t)))))
  (set intact   ((m Node)) (and (not (= m n)) (intact m)))
  (set replaced ((m Node) (w Term)) (or (replaced m w) (and (= m n) (intact n) (= w r))))
  (set last     ((m Node) (i Index) (x Term)) (ite (= m n) (and (= i e) (= x y)) (last m i x))))

; A node acknowledges entries once they are durable. Learners acknowledge too, but belong to no quorum. The leader
; acknowledges to itself, and counts only if its configuration includes it.
(action accept_append ((n Node) (t Term) (e Index) (y Term) (a Index) (b Term))
  (paper §5.3 Figure2 D§4.2.1 D§10.2.1) (core node/follower::handle_append node/mod::handle_persisted)
  (guard same_term (term n t))
  (guard term_durable (durable_term n t))
  (guard sent (and (started t) (term_log t e y)))
  (guard own_last (last n a b))
  (guard agrees (and (ile e a) (term_log b e y)))
  (guard log_durable (forall ((w Write) (i Index) (x Term))
    (=> (and (surviving n w) (disk_last n w i x)) (and (ile e i) (term_log x e y)))))
  (set append_accepted ((m Node) (w Term) (j Index))
    (or (append_accepted m w j) (and (= m n) (= w t) (ile j e) (term_log t j t)))))

; --- step properties ------------------------------------------------------------------------------------------------

; A dead entry stays dead.
(step dead_is_stable ((t Term) (c Configuration) (i Index)) (=> (dead t c i) (post (dead t c i))))

; --- invariants: logs ---------------------------------------------------------------------------------------------

; The term log of t0 holds only the sentinel.
(invariant term_log_genesis  ((i Index) (x Term)) (= (term_log t0 i x) (and (= i i0) (= x t0))))
; A term log has at most one entry at an index.
(invariant term_log_unique   ((t Term) (i Index) (x Term) (y Term)) (=> (and (term_log t i x) (term_log t i y)) (= x y)))
; The term log of t has no entry of a term above t.
(invariant term_log_bound    ((t Term) (i Index) (x Term)) (=> (term_log t i x) (tle x t)))
; Apart from t0, only a term with an elected leader has entries in its term log.
(invariant term_log_started  ((t Term) (i Index) (x Term)) (=> (and (term_log t i x) (not (= t t0))) (started t)))
; The terms of the entries never decrease along a term log.
(invariant term_log_monotone ((t Term) (i Index) (x Term) (j Index) (y Term))
  (=> (and (term_log t i x) (term_log t j y) (ile i j)) (tle x y)))
; Up to an entry of term x, any term log equals the term log of x.
(invariant term_log_nested   ((t Term) (j Index) (x Term) (i Index) (y Term))
  (=> (and (term_log t j x) (ile i j)) (= (term_log t i y) (term_log x i y))))
; A term log has at most one last index.
(invariant term_last_unique  ((t Term) (i Index) (j Index)) (=> (and (term_last t i) (term_last t j)) (= i j)))
; The term log of every elected leader holds the sentinel (i0, t0).
(invariant term_log_sentinel ((t Term)) (=> (started t) (term_log t i0 t0)))
; A term log has no entry beyond its last index.
(invariant term_log_below_last ((t Term) (i Index) (x Term) (l Index))
  (=> (and (term_log t i x) (term_last t l)) (ile i l)))
; A term log is at least as long as it was when its leader was elected.
(invariant inherited_below_last ((t Term) (l Index)) (=> (and (started t) (term_last t l)) (ile (inherited t) l)))
; In a leader's term log, exactly the entries after the inherited ones are of its own term.
(invariant own_entries_after_inherited ((t Term) (i Index) (x Term))
  (=> (and (started t) (term_log t i x)) (= (= x t) (ilt (inherited t) i))))

; A log has at most one last entry.
(invariant one_last          ((n Node) (i Index) (x Term) (j Index) (y Term))
  (=> (and (last n i x) (last n j y)) (and (= i j) (= x y))))
; A node's last entry is in the term log of the entry's term.
(invariant last_from_log     ((n Node) (i Index) (x Term)) (=> (last n i x) (term_log x i x)))
; The term of a node's last entry is at most its current term.
(invariant last_in_term      ((n Node) (i Index) (x Term) (t Term)) (=> (and (last n i x) (term n t)) (tle x t)))

; --- invariants: configurations -----------------------------------------------------------------------------------

; At most one configuration is in force at an entry.
(invariant one_in_force ((t Term) (i Index) (c Configuration) (d Configuration))
  (=> (and (in_force t i c) (in_force t i d)) (= c d)))
; A leader has at most one current configuration, with one predecessor.
(invariant one_current ((t Term) (p Configuration) (c Configuration) (r Configuration) (d Configuration))
  (=> (and (current t p c) (current t r d)) (and (= p r) (= c d))))
; `in_force` mentions only entries that exist.
(invariant in_force_at_entry ((t Term) (i Index) (c Configuration)) (=> (in_force t i c) (term_log t i t)))
; Only an elected leader has a current configuration, and that is a successor of the recorded predecessor.
(invariant current_follows ((t Term) (p Configuration) (c Configuration))
  (=> (current t p c) (and (started t) (follows p c))))
; Every configuration in a term log is marked as used.
(invariant held_is_used      ((t Term) (a Configuration)) (=> (holds t a) (used a)))
; Every term log holds the initial configuration.
(invariant founders_held     ((t Term)) (=> (or (started t) (= t t0)) (holds t c0)))
; The initial configuration is at index i0.
(invariant founders_placed   () (= (place c0) i0))
; A term log holds no configuration beyond its last index.
(invariant held_below_last   ((t Term) (a Configuration) (l Index)) (=> (and (holds t a) (term_last t l)) (ile (place a) l)))
; A leader's log holds exactly its current configuration and that configuration's ancestors.
(invariant current_is_latest ((t Term) (p Configuration) (c Configuration) (a Configuration))
  (=> (current t p c) (= (holds t a) (within a c))))
; Up to entry (i, t), the term log of t holds exactly the configuration in force there and its ancestors.
(invariant in_force_is_latest ((t Term) (i Index) (c Configuration) (a Configuration))
  (=> (in_force t i c) (= (and (holds t a) (ile (place a) i)) (within a c))))
; Up to an entry of term x, a term log holds the same configurations as the term log of x.
(invariant shared_configurations ((t Term) (i Index) (x Term) (a Configuration))
  (=> (and (term_log t i x) (ile (place a) i)) (= (holds t a) (holds x a))))
; If the leaders of two terms hold a configuration, the later one held it when it was elected.
(invariant shared_are_inherited ((s Term) (t Term) (a Configuration))
  (=> (and (tlt s t) (started t) (holds s a) (holds t a)) (ile (place a) (inherited t))))

; --- invariants: acknowledged entries are kept ----------------------------------------------------------------------

; An acknowledged entry (i, t) was appended by the leader of t.
(invariant accepted_proposed ((n Node) (t Term) (i Index)) (=> (append_accepted n t i) (and (started t) (term_log t i t))))
; A node that acknowledged entry (i, t) has acknowledged all earlier entries of term t.
(invariant accepted_downward ((n Node) (t Term) (i Index) (j Index))
  (=> (and (append_accepted n t i) (ile j i) (term_log t j t)) (append_accepted n t j)))
; A node that acknowledged an entry in t has left all earlier terms for good.
(invariant accepted_leaves_older_terms ((n Node) (t Term) (i Index) (s Term))
  (=> (and (append_accepted n t i) (tlt s t)) (past n s)))
; A node's log holds each entry that the node acknowledged, unless the entry is lost.
(invariant accepted_kept ((n Node) (t Term) (i Index) (a Index) (b Term))
  (=> (and (append_accepted n t i) (last n a b)) (or (lost t i) (and (ile i a) (term_log b i t)))))
; Every surviving state of a node's disk holds each entry that the node acknowledged, unless the entry is lost.
(invariant accepted_survives ((n Node) (w Write) (t Term) (i Index) (a Index) (b Term))
  (=> (and (append_accepted n t i) (surviving n w) (disk_last n w a b)) (or (lost t i) (and (ile i a) (term_log b i t)))))
; If n acknowledged entry (i, t) and holds a vote in a later term, the last entry in that candidate's request is at
; least as up to date as (i, t), unless (i, t) is lost.
(invariant voted_covers_accepted ((n Node) (u Term) (c Node) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (term n u) (voted n c) (request_vote c u li lt) (append_accepted n t i) (tlt t u))
      (or (lost t i) (tlt t lt) (and (= t lt) (ile i li)))))
; As `voted_covers_accepted`, for a vote in a surviving state of n's disk.
(invariant disk_vote_covers_accepted ((n Node) (w Write) (u Term) (c Node) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (surviving n w) (disk_term n w u) (disk_vote n w c) (request_vote c u li lt) (append_accepted n t i) (tlt t u))
      (or (lost t i) (tlt t lt) (and (= t lt) (ile i li)))))
; As `voted_covers_accepted`, for the last entry with which n itself campaigns in a later term.
(invariant campaigned_covers_accepted ((n Node) (u Term) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (term n u) (campaigned n li lt) (append_accepted n t i) (tlt t u))
      (or (lost t i) (tlt t lt) (and (= t lt) (ile i li)))))
; As `voted_covers_accepted`, for a vote that n has sent.
(invariant vote_covers_accepted ((n Node) (u Term) (c Node) (li Index) (lt Term) (t Term) (i Index))
  (=> (and (vote n u c) (request_vote c u li lt) (append_accepted n t i) (tlt t u))
      (or (lost t i) (tlt t lt) (and (= t lt) (ile i li)))))

; --- invariants: an entry that a later leader lacks cannot be committed ---------------------------------------------

; If t has a leader and a later leader lacks entry (i, t), that entry is marked as lost.
(invariant lacking_is_losing ((t Term) (u Term) (i Index))
  (=> (and (tlt t u) (started t) (started u)) (or (lost t i) (term_log u i t))))
; Once any entry of a started term is lost, so is every entry that its leader has yet to append.
(invariant lost_beyond_end ((t Term) (i Index) (l Index) (j Index))
  (=> (and (started t) (lost t i) (term_last t l) (ilt l j)) (lost t j)))
; A lost entry is dead in the current configuration of its leader.
(invariant lost_is_dead ((t Term) (i Index) (p Configuration) (c Configuration) (q Quorum))
  (=> (and (lost t i) (current t p c) (quorum_of c q))
      (exists ((m Node)) (and (member m q) (past m t) (not (append_accepted m t i))))))
; A lost entry is also dead in any successor d of c, once c is committed and the leader may append d.
(invariant lost_is_dead_next
    ((t Term) (i Index) (p Configuration) (c Configuration) (d Configuration) (q Quorum))
  (=> (and (lost t i) (current t p c) (agreed c t) (follows c d) (quorum_of d q))
      (exists ((m Node)) (and (member m q) (past m t) (not (append_accepted m t i))))))
; The same holds before c is committed, as long as it still can be. Unless entry (j, s) is dead, the leader of s <= t
; may yet commit c by committing j.
(invariant lost_is_dead_if_agreed
    ((t Term) (i Index) (p Configuration) (c Configuration) (d Configuration) (q Quorum) (s Term) (j Index))
  (=> (and (lost t i) (current t p c) (follows c d) (quorum_of d q) (tle s t) (current s p c) (ile (place c) j))
      (or (dead s c j) (exists ((m Node)) (and (member m q) (past m t) (not (append_accepted m t i)))))))
