; Linearizable reads (ReadIndex) during membership changes.
;
; The confirming quorum belongs to the latest configuration in the leader's log when it answers. That configuration may
; have changed since the read began. `seen` records what each leader had committed when the read began.
;
; A read is *overtaken* if a leader of a later term had already committed an entry when the read began. Its read index
; may be stale, so the invariants show that no quorum confirms it.

(sort Read)                                   ; read ids, which are never reused

(state begun (Read) Bool)
(state taken_by (Read Term) Bool)             ; the leader of t accepted the read
(state read_index (Read) Index)               ; the index at which the read is served
(state overtaken (Read) Bool)                 ; a leader of a later term had already committed when the read began
(state confirmed (Node Term Read) Bool)       ; message: n was still in term t after the read began
(state answered (Read) Bool)                  ; the read index was released
(state seen (Read Term Index) Bool)           ; t's leader had committed i when the read began

(init (forall ((r Read)) (not (begun r))))
(init (forall ((r Read) (t Term)) (not (taken_by r t))))
(init (forall ((r Read)) (not (overtaken r))))
(init (forall ((n Node) (t Term) (r Read)) (not (confirmed n t r))))
(init (forall ((r Read)) (not (answered r))))
(init (forall ((r Read) (t Term) (i Index)) (not (seen r t i))))

; --- actions ------------------------------------------------------------------------------------------------------

; The parameter u only names a later term whose leader has committed an entry, if there is one.
(action begin_read ((r Read) (t Term) (u Term))
  (paper D§6.4) (core node/read::handle_read node/read::start_round)
  (guard leads (started t))
  (guard fresh (not (begun r)))
  (guard committed_in_own_term (not (= (committed_to t) i0)))
  (guard names_later (forall ((v Term))
    (=> (and (tlt t v) (not (= (committed_to v) i0))) (and (tlt t u) (not (= (committed_to u) i0))))))
  (lemma later_leader_lacks_start () (=> (and (tlt t u) (not (= (committed_to u) i0))) (lost t i0)))
  (set begun      ((s Read)) (or (begun s) (= s r)))
  (set taken_by   ((s Read) (w Term)) (or (taken_by s w) (and (= s r) (= w t))))
  (set read_index ((s Read)) (ite (= s r) (committed_to t) (read_index s)))
  (set overtaken  ((s Read)) (or (overtaken s) (and (= s r) (tlt t u) (not (= (committed_to u) i0)))))
  (set seen       ((s Read) (w Term) (i Index)) (or (seen s w i) (and (= s r) (ile i (committed_to w))))))

; A node that is still in term t after the read began confirms the leader of t.
(action confirm_leadership ((n Node) (t Term) (r Read))
  (paper D§6.4) (core node/follower::handle_heartbeat node/replication::handle_heartbeat_response)
  (guard still_in_term (term n t))
  (guard after_begin (taken_by r t))
  (set confirmed ((m Node) (w Term) (s Read)) (or (confirmed m w s) (and (= m n) (= w t) (= s r)))))

; The read index is released once a quorum of the leader's current configuration has confirmed its term.
(action answer_read ((r Read) (t Term) (p Configuration) (c Configuration) (q Quorum))
  (paper D§6.4 §6) (core node/read::confirm_round node/read::answer_read quorum::is_quorum)
  (guard begun (taken_by r t))
  (guard own_configuration (current t p c))
  (guard confirmed_by_quorum (and (quorum_of c q) (forall ((m Node)) (=> (member m q) (confirmed m t r)))))
  (set answered ((s Read)) (or (answered s) (= s r))))

; --- invariants ---------------------------------------------------------------------------------------------------

; No other relation mentions a read before it has begun.
(invariant read_begun ((r Read) (n Node) (t Term) (i Index))
  (=> (or (answered r) (overtaken r) (taken_by r t) (confirmed n t r) (seen r t i)) (begun r)))
; At most one term accepts a read, and that term has an elected leader.
(invariant read_by_one_leader ((r Read) (t Term) (u Term))
  (=> (taken_by r t) (and (started t) (=> (taken_by r u) (= t u)))))
; A read index covers all that was committed when the read began, except what later leaders had committed. In that case
; the read is overtaken.
(invariant read_index_covers_older_terms ((r Read) (t Term) (u Term) (j Index))
  (=> (and (taken_by r t) (seen r u j)) (or (ile j (read_index r)) (and (tlt t u) (overtaken r)))))
; No quorum of the leader's current configuration can confirm an overtaken read.
(invariant overtaken_is_unconfirmable ((r Read) (t Term) (p Configuration) (c Configuration) (q Quorum))
  (=> (and (overtaken r) (taken_by r t) (current t p c) (quorum_of c q))
      (exists ((m Node)) (and (member m q) (past m t) (not (confirmed m t r))))))
; Once the leader's configuration c is committed, no quorum of a successor of c can confirm an overtaken read either.
; This mirrors `lost_is_dead_next`.
(invariant overtaken_is_unconfirmable_next
    ((r Read) (t Term) (p Configuration) (c Configuration) (d Configuration) (q Quorum))
  (=> (and (overtaken r) (taken_by r t) (current t p c) (agreed c t) (follows c d) (quorum_of d q))
      (exists ((m Node)) (and (member m q) (past m t) (not (confirmed m t r))))))
; The same holds while the leader of some s <= t can still commit c, through an entry (i, s) that is not dead. This
; mirrors `lost_is_dead_if_agreed`.
(invariant overtaken_is_unconfirmable_if_agreed
    ((r Read) (t Term) (p Configuration) (c Configuration) (d Configuration) (q Quorum) (s Term) (i Index))
  (=> (and (overtaken r) (taken_by r t) (current t p c) (follows c d) (quorum_of d q)
           (tle s t) (current s p c) (ile (place c) i))
      (or (dead s c i) (exists ((m Node)) (and (member m q) (past m t) (not (confirmed m t r)))))))
; An overtaken read is never answered.
(invariant answered_not_overtaken ((r Read)) (not (and (answered r) (overtaken r))))
; Some leader accepted each answered read.
(invariant answered_was_taken ((r Read)) (=> (answered r) (exists ((t Term)) (taken_by r t))))

; An answered read's index covers every entry that was committed before the read began.
(theorem linearizable ((r Read) (u Term) (i Index)) (=> (and (answered r) (seen r u i)) (ile i (read_index r))))
