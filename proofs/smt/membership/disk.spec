; Disks and crashes during membership changes.
;
; As in ../disk.spec, a disk is the set of states that a crash may leave. A write adds a state, a sync removes one, and
; a crash picks one. A state holds only the last entry of the log, which determines all others (replication.spec).
;
; A *surviving state* is a member of that set. A *receipt* is the disk's report that writes are synced.

(sort Write)                                  ; write ids; each names a state in which a crash may leave a disk

(immutable w0 () Write least)                 ; the initial, empty state of a disk

(state surviving (Node Write) Bool)           ; a crash may leave n's disk in the state of this write
(state disk_term (Node Write Term) Bool)      ; the term in that state
(state disk_vote (Node Write Node) Bool)      ; the vote in that state
(state disk_last (Node Write Index Term) Bool) ; the last log entry in that state

(init (forall ((n Node) (w Write)) (= (surviving n w) (= w w0))))
(init (forall ((n Node) (w Write) (t Term)) (= (disk_term n w t) (= t t0))))
(init (forall ((n Node) (w Write) (c Node)) (not (disk_vote n w c))))
(init (forall ((n Node) (w Write) (i Index) (x Term)) (= (disk_last n w i x) (and (= i i0) (= x t0)))))

; --- actions ------------------------------------------------------------------------------------------------------

; The node submits a write of its current term, vote and log. The write is not yet durable.
(action write ((n Node) (w Write))
  (paper Figure2) (core node/mod::finish durable::apply)
  (guard unused (not (surviving n w)))
  (set surviving ((m Node) (v Write)) (or (surviving m v) (and (= m n) (= v w))))
  (set disk_term ((m Node) (v Write) (t Term)) (ite (and (= m n) (= v w)) (term m t) (disk_term m v t)))
  (set disk_vote ((m Node) (v Write) (c Node)) (ite (and (= m n) (= v w)) (voted m c) (disk_vote m v c)))
  (set disk_last ((m Node) (v Write) (i Index) (x Term)) (ite (and (= m n) (= v w)) (last m i x) (disk_last m v i x))))

; A sync rules out the post-crash state `gone`. The node learns that its durable term is at least t.
(action sync ((n Node) (gone Write) (kept Write) (t Term))
  (paper Figure2 D§10.2.1) (core node/mod::handle_persisted durable::retire)
  (guard one_less (surviving n gone))
  (guard one_left (and (surviving n kept) (not (= kept gone)) (disk_term n kept t)))
  (guard durable_now (forall ((w Write) (x Term))
    (=> (and (surviving n w) (not (= w gone)) (disk_term n w x)) (tle t x))))
  (set surviving    ((m Node) (w Write)) (and (surviving m w) (not (and (= m n) (= w gone)))))
  (set durable_term ((m Node) (x Term)) (ite (= m n) (= x t) (durable_term m x)))
  (set past         ((m Node) (x Term)) (ite (= m n) (tlt x t) (past m x))))

; The node crashes and restarts from the state of write w. If it was a leader, its term log may still grow: see
; `propose`.
(action crash ((n Node) (w Write) (t Term) (i Index) (x Term))
  (paper Figure2 D§3.8) (core node/mod::restore)
  (guard left_by_crash (surviving n w))
  (guard term_there (disk_term n w t))
  (guard log_there (disk_last n w i x))
  (set surviving    ((m Node) (v Write)) (ite (= m n) (= v w) (surviving m v)))
  (set term         ((m Node) (u Term)) (ite (= m n) (= u t) (term m u)))
  (set durable_term ((m Node) (u Term)) (ite (= m n) (= u t) (durable_term m u)))
  (set past         ((m Node) (u Term)) (ite (= m n) (tlt u t) (past m u)))
  (set voted        ((m Node) (d Node)) (ite (= m n) (disk_vote n w d) (voted m d)))
  (set last         ((m Node) (j Index) (y Term)) (ite (= m n) (and (= j i) (= y x)) (last m j y)))
  (set campaigned   ((m Node) (j Index) (y Term)) (and (not (= m n)) (campaigned m j y)))
  (set candidate    ((m Node)) (and (not (= m n)) (candidate m))))

; --- step properties ------------------------------------------------------------------------------------------------

; A vote on disk never changes within its term.
(step vote_stability ((n Node) (w Write) (v Write) (t Term) (c Node) (d Node))
  (=> (and (surviving n w) (disk_term n w t) (disk_vote n w c)
           (post (surviving n v)) (post (disk_term n v t)) (post (disk_vote n v d)))
      (= c d)))

; --- invariants ---------------------------------------------------------------------------------------------------

; A surviving state has at most one term.
(invariant one_disk_term ((n Node) (w Write) (t Term) (u Term))
  (=> (and (surviving n w) (disk_term n w t) (disk_term n w u)) (= t u)))
; The term in every surviving state is at least the durable term, and above every past term.
(invariant disk_ahead_of_receipts ((n Node) (w Write) (t Term) (u Term))
  (=> (and (surviving n w) (disk_term n w t)) (and (=> (durable_term n u) (tle u t)) (=> (past n u) (tlt u t)))))
; The term in memory is at least the term in every surviving state.
(invariant memory_ahead_of_disk ((n Node) (w Write) (t Term) (u Term))
  (=> (and (surviving n w) (disk_term n w u) (term n t)) (tle u t)))
; A surviving state has at most one vote.
(invariant one_disk_vote ((n Node) (w Write) (c Node) (d Node))
  (=> (and (surviving n w) (disk_vote n w c) (disk_vote n w d)) (= c d)))
; A vote on disk in the node's current term is also its vote in memory.
(invariant disk_vote_kept ((n Node) (w Write) (t Term) (c Node))
  (=> (and (surviving n w) (disk_term n w t) (disk_vote n w c) (term n t)) (voted n c)))
; Two surviving states with the same term do not hold different votes.
(invariant disk_votes_agree ((n Node) (w Write) (v Write) (t Term) (c Node) (d Node))
  (=> (and (surviving n w) (disk_term n w t) (disk_vote n w c) (surviving n v) (disk_term n v t) (disk_vote n v d))
      (= c d)))
; A sent vote is in every surviving state that has the vote's term.
(invariant vote_on_disk ((n Node) (w Write) (t Term) (c Node))
  (=> (and (surviving n w) (vote n t c) (disk_term n w t)) (disk_vote n w c)))
; A vote on disk is for the node itself, or for a node that requested votes in that term.
(invariant disk_voted_for_asker ((n Node) (w Write) (t Term) (c Node))
  (=> (and (surviving n w) (disk_term n w t) (disk_vote n w c)) (or (= c n) (asked c t))))
; A surviving state has at most one last entry.
(invariant one_disk_last ((n Node) (w Write) (i Index) (x Term) (j Index) (y Term))
  (=> (and (surviving n w) (disk_last n w i x) (disk_last n w j y)) (and (= i j) (= x y))))
; The last entry in a surviving state is in the term log of the entry's term.
(invariant disk_last_from_log ((n Node) (w Write) (i Index) (x Term))
  (=> (and (surviving n w) (disk_last n w i x)) (term_log x i x)))
; The term of the last entry in a surviving state is at most the term of that state.
(invariant disk_last_in_term ((n Node) (w Write) (i Index) (x Term) (t Term))
  (=> (and (surviving n w) (disk_last n w i x) (disk_term n w t)) (tle x t)))
