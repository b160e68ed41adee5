; Disks and crashes.
;
; A node writes its term, vote and log to disk as a sequence of records. After a crash the disk holds the synced records
; and some prefix of the unsynced ones. It therefore equals the node's memory at the last synced write or at a later
; one.
;
; A disk is modelled as the set of these possible post-crash states: `surviving n w` says that the state at write w is
; in the set. A write adds a state, a sync removes one, and a crash picks one. Writes are not ordered, so the proof
; holds even for a disk that syncs them in any order, provided that it restores a state that memory once had.
;
; A node may write at any time, and one write may cover several changes. The code writes in the step that makes the
; change.
;
; A *surviving state* is a member of that set. The log relations `entry`, `payload`, `last` and `matched` are defined in
; replication.spec, `commit` in commitment.spec, and the compaction point `base` in compaction.spec. A crash restores or
; resets them. election.spec introduces term logs, commit tags and receipts.

(state surviving (Node Write) Bool)          ; a crash may leave n's disk in the state of this write
(state disk_term (Node Write Term) Bool)     ; the term in that state
(state disk_vote (Node Write Node) Bool)     ; the vote in that state
(state disk_entry (Node Write Index Term) Bool) ; the log in that state
(state disk_payload (Node Write Index) Value)
(state disk_last (Node Write Index) Bool)
(state disk_base (Node Write Index Term) Bool) ; the compaction point in that state, with its commit tag

(init (forall ((n Node) (w Write)) (= (surviving n w) (= w w0))))
(init (forall ((n Node) (w Write) (t Term)) (= (disk_term n w t) (= t t0))))
(init (forall ((n Node) (w Write) (c Node)) (not (disk_vote n w c))))
(init (forall ((n Node) (w Write) (i Index) (x Term)) (= (disk_entry n w i x) (and (= i i0) (= x t0)))))
(init (forall ((n Node) (w Write)) (= (disk_payload n w i0) (term_payload t0 i0))))
(init (forall ((n Node) (w Write) (i Index)) (= (disk_last n w i) (= i i0))))
(init (forall ((n Node) (w Write) (i Index) (x Term)) (= (disk_base n w i x) (and (= i i0) (= x t0)))))

; --- actions ------------------------------------------------------------------------------------------------------

; The node submits a write of its current term, vote and log. The write is not yet durable.
(action write ((n Node) (w Write))
  (paper Figure2) (core node/mod::finish durable::apply)
  (guard unused (not (surviving n w)))
  (set surviving    ((m Node) (v Write)) (or (surviving m v) (and (= m n) (= v w))))
  (set disk_term    ((m Node) (v Write) (t Term)) (ite (and (= m n) (= v w)) (term m t) (disk_term m v t)))
  (set disk_vote    ((m Node) (v Write) (c Node)) (ite (and (= m n) (= v w)) (voted m c) (disk_vote m v c)))
  (set disk_entry   ((m Node) (v Write) (i Index) (x Term))
    (ite (and (= m n) (= v w)) (entry m i x) (disk_entry m v i x)))
  (set disk_payload ((m Node) (v Write) (i Index)) (ite (and (= m n) (= v w)) (payload m i) (disk_payload m v i)))
  (set disk_last    ((m Node) (v Write) (i Index)) (ite (and (= m n) (= v w)) (last m i) (disk_last m v i)))
  (set disk_base    ((m Node) (v Write) (i Index) (x Term))
    (ite (and (= m n) (= v w)) (base m i x) (disk_base m v i x))))

; A sync rules out the post-crash state `gone`, because a later write is durable. The disk's receipt tells the node that
; its durable term is at least t. A receipt for k writes corresponds to k of these actions.
(action sync ((n Node) (gone Write) (kept Write) (t Term))
  (paper Figure2 D§10.2.1) (core node/mod::handle_persisted durable::retire)
  (guard one_less (surviving n gone))
  (guard one_left (and (surviving n kept) (not (= kept gone)) (disk_term n kept t)))
  (guard durable_now (forall ((w Write) (x Term))
    (=> (and (surviving n w) (not (= w gone)) (disk_term n w x)) (tle t x))))
  (set surviving    ((m Node) (w Write)) (and (surviving m w) (not (and (= m n) (= w gone)))))
  (set durable_term ((m Node) (x Term)) (ite (= m n) (= x t) (durable_term m x)))
  (set past         ((m Node) (x Term)) (ite (= m n) (tlt x t) (past m x))))

; The node crashes and restarts from the state of write w.
;
; A durable state machine may keep the entries up to c, and with them that commit index. This requires that the restored
; log holds those entries, and that they were known to be committed in the restored term or before. In any case the node
; restarts with the entries of its snapshot committed.
(action crash ((n Node) (w Write) (t Term) (l Index) (c Index) (b Index) (bt Term))
  (paper Figure2 D§3.8) (core node/mod::restore)
  (guard left_by_crash (surviving n w))
  (guard term_there (disk_term n w t))
  (guard base_there (disk_base n w b bt))
  (guard store_within_log (and (disk_last n w l) (ile c l)))
  (guard store_agrees (forall ((i Index) (x Term)) (=> (ile i c) (= (disk_entry n w i x) (entry n i x)))))
  (set surviving    ((m Node) (v Write)) (ite (= m n) (= v w) (surviving m v)))
  (set term         ((m Node) (x Term)) (ite (= m n) (= x t) (term m x)))
  (set durable_term ((m Node) (x Term)) (ite (= m n) (= x t) (durable_term m x)))
  (set past         ((m Node) (x Term)) (ite (= m n) (tlt x t) (past m x)))
  (set voted        ((m Node) (d Node)) (ite (= m n) (disk_vote n w d) (voted m d)))
  (set entry        ((m Node) (i Index) (x Term)) (ite (= m n) (disk_entry n w i x) (entry m i x)))
  (set payload      ((m Node) (i Index)) (ite (= m n) (disk_payload n w i) (payload m i)))
  (set last         ((m Node) (i Index)) (ite (= m n) (disk_last n w i) (last m i)))
  (set matched      ((m Node) (x Term) (i Index)) (and (not (= m n)) (matched m x i)))
  (set candidate    ((m Node) (x Term) (i Index) (y Term) (r Term)) (and (not (= m n)) (candidate m x i y r)))
  (set campaigned   ((m Node) (x Term) (i Index) (y Term)) (and (not (= m n)) (campaigned m x i y)))
  (set leads        ((m Node) (x Term)) (and (not (= m n)) (leads m x)))
  (set commit       ((m Node) (i Index) (x Term))
    (ite (= m n) (or (and (commit m i x) (ile i c) (tle x t)) (and (ile i b) (= x bt))) (commit m i x)))
  (set base         ((m Node) (i Index) (x Term)) (ite (= m n) (disk_base n w i x) (base m i x))))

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

; A log on disk has at most one entry at an index.
(invariant disk_entry_unique ((n Node) (w Write) (i Index) (x Term) (y Term))
  (=> (and (surviving n w) (disk_entry n w i x) (disk_entry n w i y)) (= x y)))
; A log on disk has at most one last index.
(invariant disk_last_unique ((n Node) (w Write) (i Index) (j Index))
  (=> (and (surviving n w) (disk_last n w i) (disk_last n w j)) (= i j)))
; A log on disk has no entry beyond its last index.
(invariant disk_below_last ((n Node) (w Write) (i Index) (x Term) (l Index))
  (=> (and (surviving n w) (disk_entry n w i x) (disk_last n w l)) (ile i l)))
; No entry in a surviving state has a term above the term of that state.
(invariant disk_entry_term ((n Node) (w Write) (i Index) (x Term) (t Term))
  (=> (and (surviving n w) (disk_entry n w i x) (disk_term n w t)) (tle x t)))
; Every log on disk holds the sentinel (i0, t0).
(invariant disk_sentinel ((n Node) (w Write)) (=> (surviving n w) (disk_entry n w i0 t0)))
; Up to an entry of term x, a log on disk equals the term log of x.
(invariant disk_follows_term_log ((n Node) (w Write) (j Index) (x Term) (i Index) (y Term))
  (=> (and (surviving n w) (disk_entry n w j x) (ile i j)) (= (disk_entry n w i y) (term_log x i y))))
; An entry of term x on disk has the payload that the term log of x has at that index.
(invariant disk_payload_follows_term_log ((n Node) (w Write) (i Index) (x Term))
  (=> (and (surviving n w) (disk_entry n w i x)) (= (disk_payload n w i) (term_payload x i))))
