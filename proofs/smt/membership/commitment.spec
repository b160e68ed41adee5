; Committing entries, and the configurations that a commit outdates.
;
; A leader commits with a quorum of the latest configuration in its log. Committing a configuration *outdates* its
; predecessor and the predecessor's other successors. For each outdated configuration c, `outdated_in` and `outdated_at`
; name a committed entry with two properties. No log in which c is in force holds the entry, and every quorum of c
; contains a node that acknowledged it. That node refuses to vote for such a log, so c elects no leader in a later term.
;
; This rules out two leaders whose configurations have disjoint quorums. Compare how newer configurations deactivate
; older ones in Schultz, Dardik and Tripakis, "Formal Verification of a Distributed Dynamic Reconfiguration Protocol"
; (CPP 2022).
;
; A configuration is committed *as of* t, or `agreed`, if the leader of t or of an earlier term committed it.

(state committed_to (Term) Index)             ; the highest index that t's leader committed, or i0
(state committed_by (Term) Quorum)            ; the quorum that acknowledged that index
(state committed_as (Term Configuration) Bool) ; the configuration of that quorum
(state agreed (Configuration Term) Bool)      ; the leader of t or of an earlier term committed the configuration
(state outdated (Configuration) Bool)         ; a commit has outdated the configuration
(state outdated_in (Configuration) Term)      ; the lowest term with such a commit
(state outdated_at (Configuration) Index)     ; the index of that commit

(init (forall ((t Term)) (= (committed_to t) i0)))
(init (forall ((t Term) (c Configuration)) (not (committed_as t c))))
(init (forall ((c Configuration) (t Term)) (= (agreed c t) (= c c0))))
(init (forall ((c Configuration)) (not (outdated c))))

; --- actions ------------------------------------------------------------------------------------------------------

; The leader of t, whose last two configurations are p and c, commits index i. This theory records acknowledgements only
; for entries of the leader's own term, so it cannot express the bug of Figure 8. ../mutants.list covers that bug.
(action advance_commit ((t Term) (i Index) (p Configuration) (c Configuration) (q Quorum))
  (paper §5.3 §5.4.2 §6) (core node/replication::advance_commit quorum::quorum_index)
  (guard leads (started t))
  (guard of_own_term (term_log t i t))
  (guard forward (ilt (committed_to t) i))
  (guard own_configuration (current t p c))
  (guard acknowledged_by_quorum (and (quorum_of c q) (forall ((m Node)) (=> (member m q) (append_accepted m t i)))))
  (lemma commits_nothing_lost ((j Index)) (=> (and (ile j i) (term_log t j t)) (not (lost t j))))
  (lemma outdated_only_after_agreed () (=> (and (ile (place c) i) (outdated c)) (agreed c (outdated_in c))))
  (set committed_to ((w Term)) (ite (= w t) i (committed_to w)))
  (set committed_by ((w Term)) (ite (= w t) q (committed_by w)))
  (set committed_as ((w Term) (a Configuration)) (ite (= w t) (= a c) (committed_as w a)))
  (set agreed       ((a Configuration) (w Term)) (or (agreed a w) (and (tle t w) (holds t a) (ile (place a) i))))
  (set outdated     ((a Configuration)) (or (outdated a) (outdates p c a i)))
  (set outdated_in  ((a Configuration)) (ite (and (outdates p c a i) (sooner a t)) t (outdated_in a)))
  (set outdated_at  ((a Configuration)) (ite (and (outdates p c a i) (sooner a t)) i (outdated_at a))))

; Committing up to i outdates a if that commits c, and a is c's predecessor p or another successor of p.
(macro outdates ((p Configuration) (c Configuration) (a Configuration) (i Index))
  (and (ile (place c) i) (not (within c a)) (or (= a p) (follows p a))))
(macro sooner ((a Configuration) (t Term)) (or (not (outdated a)) (tlt t (outdated_in a))))

; --- invariants: configurations -----------------------------------------------------------------------------------

; The initial configuration counts as committed in every term.
(invariant founders_agreed ((t Term)) (agreed c0 t))
; A committed configuration is marked as used.
(invariant agreed_is_used ((a Configuration) (t Term)) (=> (agreed a t) (used a)))
; A configuration that is committed as of one term is committed as of all later terms.
(invariant agreed_from_then_on ((a Configuration) (s Term) (t Term)) (=> (and (agreed a s) (tle s t)) (agreed a t)))
; The ancestors of a committed configuration are committed as of the same term.
(invariant agreed_with_history ((a Configuration) (c Configuration) (t Term)) (=> (and (agreed c t) (within a c)) (agreed a t)))
; Every configuration in the prefix that t's leader committed is committed as of t.
(invariant committed_are_agreed ((t Term) (a Configuration))
  (=> (and (not (= (committed_to t) i0)) (holds t a) (ile (place a) (committed_to t))) (agreed a t)))
; Only the latest configuration in a log may be uncommitted.
(invariant in_force_after_agreed ((t Term) (i Index) (p Configuration) (c Configuration))
  (=> (and (in_force t i c) (follows p c)) (agreed p t)))
; The predecessor of a leader's current configuration is committed as of that leader's term.
(invariant current_after_agreed ((t Term) (p Configuration) (c Configuration))
  (=> (current t p c) (agreed p t)))
; The committed configurations form a chain.
(invariant agreed_in_one_line ((a Configuration) (s Term) (b Configuration) (t Term))
  (=> (and (agreed a s) (agreed b t)) (or (within a b) (within b a))))
; A leader held, when it was elected, every configuration that was committed in an earlier term.
(invariant agreed_in_later_leaders ((a Configuration) (s Term) (t Term))
  (=> (and (agreed a s) (tlt s t) (started t)) (and (holds t a) (ile (place a) (inherited t)))))

; Let c have a committed predecessor. If a configuration is committed as of t and is neither c nor an ancestor of c,
; then c was outdated in t or before.
(invariant missing_agreed_is_outdated ((p Configuration) (c Configuration) (s Term) (a Configuration) (t Term))
  (=> (and (follows p c) (agreed p s) (agreed a t) (not (within a c))) (and (outdated c) (tle (outdated_in c) t))))
; The entry that outdates a configuration was appended and committed by the leader of term `outdated_in`.
(invariant outdated_by_committed ((c Configuration))
  (=> (outdated c)
      (and (started (outdated_in c)) (term_log (outdated_in c) (outdated_at c) (outdated_in c))
           (ile (outdated_at c) (committed_to (outdated_in c))))))
; Every quorum of an outdated configuration contains a node that acknowledged the entry that outdates it.
(invariant outdated_is_witnessed ((c Configuration) (q Quorum))
  (=> (and (outdated c) (quorum_of c q))
      (exists ((m Node)) (and (member m q) (append_accepted m (outdated_in c) (outdated_at c))))))
; From the entry that outdates c onwards, neither c nor an ancestor of c is in force in a log.
(invariant outdated_in_no_log_with_it ((t Term) (i Index) (d Configuration) (c Configuration))
  (=> (and (in_force t i d) (outdated c) (ile (outdated_at c) i) (term_log t (outdated_at c) (outdated_in c)))
      (not (within d c))))
; If a leader holds the entry that outdates c, its current configuration is neither c nor an ancestor of c.
(invariant outdated_by_no_leader_with_it ((t Term) (p Configuration) (d Configuration) (c Configuration))
  (=> (and (current t p d) (outdated c) (term_log t (outdated_at c) (outdated_in c))) (not (within d c))))

; --- invariants: committed entries ----------------------------------------------------------------------------------

; The highest entry that a leader committed, if any, is of its own term.
(invariant committed_of_own_term ((t Term)) (or (= (committed_to t) i0) (and (started t) (term_log t (committed_to t) t))))
; The quorum that a leader last counted is a quorum of `committed_as`, a configuration in that leader's log.
(invariant committed_by_its_quorum ((t Term) (c Configuration))
  (=> (committed_as t c) (and (not (= (committed_to t) i0)) (holds t c) (quorum_of c (committed_by t)))))
; Every node of the recorded quorum has acknowledged the highest entry that the leader committed.
(invariant committed_acknowledged ((t Term) (m Node))
  (=> (and (not (= (committed_to t) i0)) (member m (committed_by t))) (append_accepted m t (committed_to t))))
; No later leader lacks an entry that a leader committed in the entry's own term.
(invariant committed_not_lost ((t Term) (i Index)) (=> (and (ile i (committed_to t)) (term_log t i t)) (not (lost t i))))
; Let c be a successor of a configuration that t's leader committed. Then c was outdated in t or before, or each quorum
; of c contains a node that acknowledged the highest entry that this leader committed.
(invariant committed_is_witnessed ((t Term) (p Configuration) (c Configuration) (q Quorum))
  (=> (and (not (= (committed_to t) i0)) (holds t p) (ile (place p) (committed_to t)) (follows p c) (quorum_of c q))
      (or (and (outdated c) (tle (outdated_in c) t))
          (exists ((m Node)) (and (member m q) (append_accepted m t (committed_to t)))))))

; The leader of every later term holds all entries that the leader of t committed.
(theorem leader_completeness ((t Term) (u Term) (i Index) (x Term))
  (=> (and (tlt t u) (started u) (ile i (committed_to t)) (term_log t i x)) (term_log u i x)))
; No two leaders commit different entries at one index.
(theorem state_machine_safety ((t Term) (u Term) (i Index) (x Term) (y Term))
  (=> (and (ile i (committed_to t)) (ile i (committed_to u)) (term_log t i x) (term_log u i y)) (= x y)))
; The quorum that acknowledged a leader's highest committed entry holds it in every surviving disk state.
(theorem committed_on_quorum ((t Term) (c Configuration) (m Node) (w Write) (a Index) (b Term))
  (=> (committed_as t c)
      (and (quorum_of c (committed_by t))
           (=> (and (member m (committed_by t)) (surviving m w) (disk_last m w a b))
               (and (ile (committed_to t) a) (term_log b (committed_to t) t))))))

; --- step properties ------------------------------------------------------------------------------------------------

; The quorum that acknowledged a leader's last committed entry keeps it on disk, whatever a crash leaves.
(step committed_never_lost ((t Term) (c Configuration) (i Index) (n Node) (w Write) (a Index) (b Term))
  (=> (and (committed_as t c) (= i (committed_to t)) (member n (committed_by t))
           (post (surviving n w)) (post (disk_last n w a b)))
      (and (ile i a) (post (term_log b i t)))))
; An entry that a leader committed stays committed, and stays in that leader's term log.
(step committed_stays ((t Term) (i Index) (x Term))
  (=> (and (ile i (committed_to t)) (term_log t i x))
      (and (post (ile i (committed_to t))) (post (term_log t i x)))))
