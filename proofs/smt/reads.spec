; Linearizable reads (ReadIndex).
;
; A leader that has committed an entry of its own term takes its commit index as the read index. It releases that index
; once a quorum has confirmed its leadership after the read began. `seen` records what each leader had committed when
; the read began. The read is linearizable if its index covers all of that.

(state begun (Read) Bool)                     ; the read has begun
(state read_index (Read Term Index) Bool)     ; t's leader accepted the read, with read index i
(state confirmed (Node Term Read) Bool)       ; message: n was still in term t after the read began
(state answered (Read) Bool)                  ; the read index was released
(state seen (Read Term Index) Bool)           ; history: t's leader had committed i when the read began

; No quorum can confirm the read for t's leader: each contains a node that left t without confirming it.
(derived unconfirmable ((t Term) (r Read))
  (forall ((q Quorum)) (exists ((m Node)) (and (member m q) (past m t) (not (confirmed m t r))))))

(init (forall ((r Read)) (not (begun r))))
(init (forall ((r Read) (t Term) (i Index)) (not (read_index r t i))))
(init (forall ((n Node) (t Term) (r Read)) (not (confirmed n t r))))
(init (forall ((r Read)) (not (answered r))))
(init (forall ((r Read) (t Term) (i Index)) (not (seen r t i))))

; --- actions ------------------------------------------------------------------------------------------------------

; A leader that has committed an entry of its own term accepts read r, with its commit index c as the read index.
(action begin_read ((r Read) (n Node) (t Term) (c Index) (ct Term))
  (paper D§6.4) (core node/read::handle_read node/read::start_round)
  (guard is_leader (leads n t))
  (guard fresh (not (begun r)))
  (guard committed_in_own_term (and (not (= c i0)) (entry n c ct) (= ct t) (commit n c t)))
  (guard at_commit_index (forall ((j Index) (x Term)) (=> (commit n j x) (ile j c))))
  (set begun      ((s Read)) (or (begun s) (= s r)))
  (set read_index ((s Read) (w Term) (i Index)) (or (read_index s w i) (and (= s r) (= w t) (= i c))))
  (set seen       ((s Read) (w Term) (i Index)) (or (seen s w i) (and (= s r) (ile i (committed_to w))))))

; A node responds to a heartbeat of the read's round, or the leader counts itself. The code also waits until the term is
; durable, which the proof does not need.
(action confirm_leadership ((m Node) (t Term) (r Read) (c Index))
  (paper D§6.4) (core node/follower::handle_heartbeat node/replication::handle_heartbeat_response)
  (guard still_in_term (term m t))
  (guard after_begin (read_index r t c))
  (set confirmed ((k Node) (w Term) (s Read)) (or (confirmed k w s) (and (= k m) (= w t) (= s r)))))

; The read index is released once a quorum has confirmed the leader's term.
(action answer_read ((r Read) (t Term) (c Index) (q Quorum))
  (paper D§6.4) (core node/read::confirm_round node/read::answer_read)
  (guard begun (read_index r t c))
  (guard confirmed_by_quorum (forall ((m Node)) (=> (member m q) (confirmed m t r))))
  (set answered ((s Read)) (or (answered s) (= s r))))

; --- step properties ------------------------------------------------------------------------------------------------

; Once a read has begun and no quorum can confirm it in t, that stays so.
(step unconfirmable_is_stable ((t Term) (r Read)) (=> (and (begun r) (unconfirmable t r)) (post (unconfirmable t r))))

; --- invariants ---------------------------------------------------------------------------------------------------

; A read index covers all that its own leader had committed when the read began.
(invariant read_index_covers_own_term ((r Read) (t Term) (c Index) (i Index))
  (=> (and (read_index r t c) (seen r t i)) (ile i c)))
; The entry at a read index is of the term of the leader that accepted the read.
(invariant read_index_of_own_term ((r Read) (t Term) (c Index))
  (=> (read_index r t c) (and (not (= c i0)) (term_log t c t))))
; No other relation mentions a read before it has begun.
(invariant read_begun ((r Read) (m Node) (t Term) (i Index))
  (=> (or (answered r) (read_index r t i) (confirmed m t r) (seen r t i)) (begun r)))
; A read has at most one term and one read index.
(invariant read_once ((r Read) (t Term) (c Index) (u Term) (d Index))
  (=> (and (read_index r t c) (read_index r u d)) (and (= t u) (= c d))))
; An index that a read saw as committed by t's leader is still committed by that leader.
(invariant seen_was_committed ((r Read) (t Term) (i Index)) (=> (seen r t i) (ile i (committed_to t))))
; If a later leader had committed an entry when a read began, no quorum can confirm the read.
(invariant newer_commit_blocks_confirmation ((r Read) (t Term) (c Index) (u Term) (i Index))
  (=> (and (read_index r t c) (seen r u i) (not (= i i0)) (tlt t u)) (unconfirmable t r)))
; When an answered read began, no leader of a later term than its own had committed an entry.
(invariant answered_was_confirmed ((r Read) (t Term) (c Index) (u Term) (i Index))
  (=> (and (answered r) (read_index r t c) (seen r u i)) (or (= i i0) (tle u t))))

; An answered read's index covers every entry that was committed before the read began.
(theorem linearizable ((r Read) (t Term) (c Index) (u Term) (i Index))
  (=> (and (answered r) (read_index r t c) (seen r u i)) (ile i c)))
