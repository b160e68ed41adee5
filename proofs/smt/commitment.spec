; Committing and applying entries.
;
; A leader commits an entry of its own term once a quorum has acknowledged it. `committed_to` records the highest index
; that each term's leader committed in this way, and `committed_by` the quorum that it counted.
;
; Every commit index carries a *commit tag*: the term of the leader that committed the index. The tag is a ghost value.
; It tells the proof which term log holds the committed entries, and the code does not store it.
;
; `(base n b t)` says that n has purged its log up to b (compaction.spec).

(state commit (Node Index Term) Bool)         ; n knows that all entries up to i are committed, with tag t
(state committed_to (Term) Index)             ; history: the highest index that t's leader committed, or i0
(state committed_by (Term) Quorum)            ; history: the quorum that acknowledged that index
(state applied (Index Term Value Term) Bool)  ; history: some node applied (index, term, payload), with this tag

(init (forall ((n Node) (i Index) (x Term)) (= (commit n i x) (and (= i i0) (= x t0)))))
(init (forall ((t Term)) (= (committed_to t) i0)))
(init (forall ((i Index) (x Term) (v Value) (t Term)) (not (applied i x v t))))

; --- actions ------------------------------------------------------------------------------------------------------

; The leader commits index i. It counts replicas only for an entry of its own term (Figure 8 of the Raft paper).
(action advance_commit ((n Node) (t Term) (i Index) (q Quorum))
  (paper §5.3 §5.4.2) (core node/replication::advance_commit)
  (guard is_leader (leads n t))
  (guard of_own_term (entry n i t))
  (guard acknowledged_by_quorum (forall ((m Node)) (=> (member m q) (append_accepted m t i))))
  (guard forward (forall ((j Index) (x Term)) (=> (commit n j x) (ile j i))))
  (set committed_to ((w Term)) (ite (= w t) i (committed_to w)))
  (set committed_by ((w Term)) (ite (= w t) q (committed_by w)))
  (set commit       ((m Node) (j Index) (x Term)) (or (commit m j x) (and (= m n) (= x t) (ile j i)))))

; A node applies a committed entry that is still in its log.
(action apply ((n Node) (i Index) (x Term) (ct Term))
  (paper §5.3 Figure2) (core node/mod::finish)
  (guard committed (commit n i ct))
  (guard has_entry (and (entry n i x) (forall ((b Index) (s Term)) (=> (base n b s) (ilt b i)))))
  (set applied ((j Index) (y Term) (v Value) (w Term))
    (or (applied j y v w) (and (= j i) (= y x) (= v (payload n i)) (= w ct)))))

; --- step properties ------------------------------------------------------------------------------------------------

; Only a crash makes a node forget that an index is committed.
(step commit_monotonic ((n Node) (i Index) (t Term)) (=> (commit n i t) (post (commit n i t))) (except crash))
; The quorum that acknowledged a leader's last committed entry keeps it on disk, whatever a crash leaves.
(step committed_never_lost ((t Term) (i Index) (n Node) (w Write))
  (=> (and (not (= i i0)) (= i (committed_to t)) (member n (committed_by t)) (post (surviving n w)))
      (post (disk_entry n w i t))))
; An entry that a leader committed stays committed, and stays in that leader's term log.
(step committed_stays ((t Term) (i Index) (x Term))
  (=> (and (ile i (committed_to t)) (term_log t i x))
      (and (post (ile i (committed_to t))) (post (term_log t i x)))))
; An entry keeps its term and payload while the node knows it to be committed.
(step committed_never_overwritten ((n Node) (i Index) (t Term) (x Term))
  (=> (and (commit n i t) (post (commit n i t)) (entry n i x))
      (and (post (entry n i x)) (= (payload n i) (post (payload n i))))))

; --- invariants ---------------------------------------------------------------------------------------------------

; The highest entry that a leader committed, if any, is of its own term.
(invariant committed_of_own_term ((t Term)) (or (= (committed_to t) i0) (term_log t (committed_to t) t)))
; Every node of the recorded quorum has acknowledged the highest entry that the leader committed.
(invariant committed_acknowledged ((t Term) (m Node))
  (=> (and (not (= (committed_to t) i0)) (member m (committed_by t))) (append_accepted m t (committed_to t))))
; A leader knows the highest index that it committed, with its own term as the tag.
(invariant leader_knows_committed ((n Node) (t Term))
  (=> (leads n t) (or (= (committed_to t) i0) (commit n (committed_to t) t))))

; The highest entry that a leader committed is not dead.
(theorem committed_not_dead ((t Term)) (or (= (committed_to t) i0) (not (dead t (committed_to t)))))
; The leader of every later term holds all entries that the leader of t committed.
(theorem leader_completeness ((t Term) (u Term) (i Index) (x Term))
  (=> (and (tlt t u) (started u) (ile i (committed_to t)) (term_log t i x)) (term_log u i x)))
; Up to the index that t's leader committed, every later leader's term log equals that of t.
(theorem later_leaders_share_committed_prefix ((t Term) (u Term) (i Index) (x Term))
  (=> (and (tlt t u) (started u) (or (started t) (= t t0)) (ile i (committed_to t))) (= (term_log t i x) (term_log u i x))))

; If a node knows i to be committed with tag t, then t's leader committed at least i, and t has started or is t0.
(invariant commit_justified  ((n Node) (i Index) (t Term))
  (=> (commit n i t) (and (ile i (committed_to t)) (or (started t) (= t t0)))))
; A node's commit tags are at most its current term.
(invariant commit_in_term    ((n Node) (i Index) (t Term) (u Term)) (=> (and (commit n i t) (term n u)) (tle t u)))
; If a node knows an index to be committed, it knows the same of all lower ones, with the same tag.
(invariant commit_downward   ((n Node) (i Index) (t Term) (j Index)) (=> (and (commit n i t) (ile j i)) (commit n j t)))
; A node's commit index lies within its log.
(invariant commit_below_last ((n Node) (i Index) (t Term) (l Index)) (=> (and (commit n i t) (last n l)) (ile i l)))
; At a committed index, a node's log equals the term log of the commit tag.
(invariant commit_is_term_log ((n Node) (i Index) (t Term) (x Term)) (=> (commit n i t) (= (entry n i x) (term_log t i x))))
; The commit index in an append was committed in the term of its tag, which is at most the append's term.
(invariant leader_commit_justified ((t Term) (i Index) (u Term))
  (=> (leader_commit t i u) (and (ile i (committed_to u)) (tle u t) (or (started u) (= u t0)))))
; The commit index in a heartbeat was committed in the term of its tag, which is at most the heartbeat's term.
(invariant heartbeat_justified ((n Node) (t Term) (i Index) (u Term))
  (=> (heartbeat n t i u) (and (ile i (committed_to u)) (tle u t) (or (started u) (= u t0)))))
; An applied entry is a committed entry of its tag's term log, with the payload that its own leader gave it.
(invariant applied_justified ((i Index) (x Term) (v Value) (t Term))
  (=> (applied i x v t) (and (ile i (committed_to t)) (term_log t i x) (= v (term_payload x i)))))

; The quorum that acknowledged a leader's highest committed entry holds it in every surviving disk state.
(theorem committed_on_quorum ((t Term) (m Node) (w Write))
  (=> (and (not (= (committed_to t) i0)) (member m (committed_by t)) (surviving m w)) (disk_entry m w (committed_to t) t)))
; Two nodes that know an index to be committed hold the same term and payload there.
(theorem committed_agree ((n Node) (m Node) (i Index) (t Term) (u Term) (x Term) (y Term))
  (=> (and (commit n i t) (commit m i u) (entry n i x) (entry m i y)) (and (= x y) (= (payload n i) (payload m i)))))
; No two nodes apply different entries at one index.
(theorem state_machine_safety ((i Index) (x Term) (v Value) (t Term) (y Term) (w Value) (u Term))
  (=> (and (applied i x v t) (applied i y w u)) (and (= x y) (= v w))))
