; Terms, votes and leaders.
;
; A node holds its term and vote in memory and on disk (disk.spec). It reveals them only once a crash cannot revoke
; them, so `request_votes` and `send_vote` are separate actions that follow the sync. A node therefore has two terms.
; `term` is the term in memory, which a crash may lower. `durable_term` is the term that the disk has reported as
; synced, in a *receipt*. `past` holds all terms below the durable one; the node will never act in them again.
;
; A sent message is a fact that stays true. It may thus be received late, twice, in any order or never.
;
; This file uses these symbols of later files:
;
;   (entry n i x)              n's log has an entry of term x at index i, with payload `(payload n i)`
;   (last n i)                 i is the last index of n's log
;   (term_log t i x)           the *term log* of t, which is the log of t's leader, has an entry of term x at i;
;                              so `(term_log s i s)` says that the leader of s itself appended an entry at i
;   term_payload, term_last    the payloads and the last index of a term log
;   (append_accepted n t i)    n has acknowledged the log of t's leader up to i
;   (dead t i)                 every quorum has a node that left t without acknowledging entry (i, t)
;   (surviving n w)            a crash may leave n's disk in state w, whose term and vote are `disk_term`, `disk_vote`
;
; An entry that is not dead is *choosable*: a quorum has acknowledged it, or may still do so.
;
; The *commit tag* of a commit index or a snapshot is the term of the leader that committed it. It is a ghost value, and
; tells the proof which term log holds the committed entries. A candidate carries one because a snapshot may replace its
; log after it has requested votes. The tag then names a term with a committed entry that the candidate lacked when it
; campaigned, from which the proof shows that it cannot win (`log_not_replaced`).
;
; Three relations describe a campaign, because they end at different times. `candidate` is the role, and ends when the
; node wins or steps down. `campaigned` lasts until the node changes its term or crashes, because the vote request may
; still be waiting for a sync when the role ends. `asked` never ends. It is `request_vote` without the last entry, so
; that an invariant can say "n sent some request" without an existential quantifier.

(state term (Node Term) Bool)                 ; the current term of n
(state voted (Node Node) Bool)                ; the vote of n in its current term
; n is a candidate in t with this last entry (index, term). The final argument is the commit tag of the snapshot that
; has since replaced n's log (compaction.spec), or t0 if there is none.
(state candidate (Node Term Index Term Term) Bool)
(state campaigned (Node Term Index Term) Bool) ; n campaigned in its current term t, and may have stepped down since
(state leads (Node Term) Bool)                ; n acts as leader of t
(state durable_term (Node Term) Bool)         ; the highest term that n knows to be on its disk
(state past (Node Term) Bool)                 ; the term is below n's durable term
(state request_vote (Node Term Index Term) Bool) ; message: n requests votes in t, with its last entry (index, term)
(state asked (Node Term) Bool)                ; history: n has sent a vote request in t
(state vote (Node Term Node) Bool)            ; message: n votes for this candidate in t, possibly for itself
(state elected (Node Term) Bool)              ; history: n was elected in t
(state started (Term) Bool)                   ; history: t has an elected leader
(state boss (Term) Node)                      ; history: the elected leader of t

; The durable term of n is at least t.
(macro reached ((n Node) (t Term)) (or (durable_term n t) (past n t)))

(init (forall ((n Node) (t Term)) (= (term n t) (= t t0))))
(init (forall ((n Node) (c Node)) (not (voted n c))))
(init (forall ((n Node) (t Term) (i Index) (x Term) (r Term)) (not (candidate n t i x r))))
(init (forall ((n Node) (t Term) (i Index) (x Term)) (not (campaigned n t i x))))
(init (forall ((n Node) (t Term)) (not (leads n t))))
(init (forall ((n Node) (t Term)) (= (durable_term n t) (= t t0))))
(init (forall ((n Node) (t Term)) (not (past n t))))
(init (forall ((n Node) (t Term) (i Index) (x Term)) (not (request_vote n t i x))))
(init (forall ((n Node) (t Term)) (not (asked n t))))
(init (forall ((n Node) (t Term) (c Node)) (not (vote n t c))))
(init (forall ((n Node) (t Term)) (not (elected n t))))
(init (forall ((t Term)) (not (started t))))

; --- actions ------------------------------------------------------------------------------------------------------

; A node starts an election. The action is always enabled, so it covers a timeout followed by a pre-vote as well as a
; leadership transfer. `TimeoutNow` needs no message here. It makes a node campaign at once, and voters then answer that
; node even if they have recently heard from a leader. The specification allows both at any time.
(action campaign ((n Node) (t Term) (u Term) (li Index) (lt Term))
  (paper §5.2 D§3.10 D§9.6)
  (core node/election::campaign node/election::campaign_if_pre_elected node/election::handle_timeout_now)
  (guard in_term (term n t))
  (guard newer_term (tlt t u))
  (guard own_last (and (last n li) (entry n li lt)))
  (set term      ((m Node) (w Term)) (ite (= m n) (= w u) (term m w)))
  (set voted     ((m Node) (c Node)) (ite (= m n) (= c n) (voted m c)))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term))
    (ite (= m n) (and (= w u) (= i li) (= x lt) (= r t0)) (candidate m w i x r)))
  (set campaigned ((m Node) (w Term) (i Index) (x Term))
    (ite (= m n) (and (= w u) (= i li) (= x lt)) (campaigned m w i x)))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w))))

; The vote request is sent once the term is durable, even if the node is no longer a candidate. By then it may follow
; another leader of the same term, or have started another pre-vote.
(action request_votes ((n Node) (t Term) (li Index) (lt Term))
  (paper §5.2) (core node/election::ask_voters node/mod::hold_back)
  (guard campaigns (campaigned n t li lt))
  (guard term_durable (durable_term n t))
  (set request_vote ((m Node) (w Term) (i Index) (x Term))
    (or (request_vote m w i x) (and (= m n) (= w t) (= i li) (= x lt))))
  (set asked ((m Node) (w Term)) (or (asked m w) (and (= m n) (= w t)))))

; A node adopts a newer term, as on any message that carries one. A leader or candidate becomes a follower.
(action adopt_term ((n Node) (t Term) (u Term))
  (paper §5.1) (core node/election::become_follower)
  (guard in_term (term n t))
  (guard newer_term (tlt t u))
  (set term      ((m Node) (w Term)) (ite (= m n) (= w u) (term m w)))
  (set voted     ((m Node) (c Node)) (and (not (= m n)) (voted m c)))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set campaigned ((m Node) (w Term) (i Index) (x Term)) (and (not (= m n)) (campaigned m w i x)))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w))))

; A leader that has lost contact with a quorum, or a candidate that gives up, becomes a follower in the same term.
(action step_down ((n Node))
  (paper D§6.2) (core node/election::handle_check_quorum node/election::become_follower)
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w))))

; Node n, whose last entry is (mi, mt), votes in term u for candidate c, whose last entry is (li, lt). The vote is only
; in memory until `send_vote`.
(action grant_vote ((n Node) (t Term) (c Node) (u Term) (li Index) (lt Term) (mi Index) (mt Term))
  (paper §5.2 §5.4.1) (core node/election::handle_request_vote)
  (guard in_term (term n t))
  (guard term_not_stale (tle t u))
  (guard requested (request_vote c u li lt))
  (guard vote_left (=> (= t u) (forall ((d Node)) (=> (voted n d) (= d c)))))
  (guard own_last (and (last n mi) (entry n mi mt)))
  (guard up_to_date (or (tlt mt lt) (and (= mt lt) (ile mi li))))
  (set term      ((m Node) (w Term)) (ite (= m n) (= w u) (term m w)))
  (set voted     ((m Node) (d Node)) (ite (= m n) (= d c) (voted m d)))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set campaigned ((m Node) (w Term) (i Index) (x Term)) (and (campaigned m w i x) (or (not (= m n)) (= t u))))
  (set leads     ((m Node) (w Term)) (and (not (= m n)) (leads m w))))

; A vote counts only once it is durable. This includes a candidate's vote for itself.
(action send_vote ((n Node) (t Term) (c Node))
  (paper §5.2) (core node/election::count_own_vote node/mod::handle_persisted)
  (guard in_term (term n t))
  (guard vote_cast (voted n c))
  (guard term_durable (durable_term n t))
  (guard vote_durable (forall ((w Write)) (=> (surviving n w) (and (disk_term n w t) (disk_vote n w c)))))
  (set vote ((m Node) (w Term) (d Node)) (or (vote m w d) (and (= m n) (= w t) (= d c)))))

; A candidate wins with the votes of quorum q, and its log becomes the term log of t. No guard requires that the log is
; the one that it campaigned with; the lemma `log_not_replaced` proves that. The last three lemmas show that the winner
; holds every choosable entry of an earlier term. A log *covers* an entry if its last entry is at least as up to date.
(action become_leader ((n Node) (t Term) (li Index) (lt Term) (r Term) (q Quorum))
  (paper §5.2) (core node/election::lead_if_elected node/election::become_leader)
  (guard campaigns (candidate n t li lt r))
  (guard requested (request_vote n t li lt))
  (guard vote_quorum (forall ((m Node)) (=> (member m q) (vote m t n))))
  (lemma first_leader_of_term () (not (started t)))
  (lemma log_not_replaced () (= r t0))
  (lemma voters_have_left_earlier_terms ((m Node) (s Term)) (=> (and (member m q) (tlt s t)) (past m s)))
  (lemma winner_covers_accepted ((m Node) (s Term) (i Index))
    (=> (and (member m q) (tlt s t) (term_log s i s) (append_accepted m s i)) (or (dead s i) (tlt s lt) (and (= s lt) (ile i li)))))
  (lemma winner_covers_choosable ((s Term) (i Index))
    (=> (and (tlt s t) (term_log s i s)) (or (dead s i) (tlt s lt) (and (= s lt) (ile i li)))))
  (lemma winner_has_choosable ((s Term) (i Index))
    (=> (and (tlt s t) (term_log s i s)) (or (dead s i) (entry n i s))))
  (set candidate ((m Node) (w Term) (i Index) (x Term) (r Term)) (and (not (= m n)) (candidate m w i x r)))
  (set leads     ((m Node) (w Term)) (or (leads m w) (and (= m n) (= w t))))
  (set elected   ((m Node) (w Term)) (or (elected m w) (and (= m n) (= w t))))
  (set started   ((w Term)) (or (started w) (= w t)))
  (set boss      ((w Term)) (ite (= w t) n (boss w)))
  (set term_log     ((w Term) (i Index) (x Term)) (ite (= w t) (entry n i x) (term_log w i x)))
  (set term_payload ((w Term) (i Index)) (ite (= w t) (payload n i) (term_payload w i)))
  (set term_last    ((w Term) (i Index)) (ite (= w t) (last n i) (term_last w i))))

; --- step properties ------------------------------------------------------------------------------------------------

; The durable term never decreases, even in a crash: a term that is below it stays below it.
(step term_monotonic ((n Node) (t Term)) (=> (past n t) (post (past n t))))
; Only a crash lowers the term in memory.
(step term_monotonic_in_memory ((n Node) (t Term) (u Term)) (=> (and (term n t) (post (term n u))) (tle t u)) (except crash))
; Except in a crash, a node does not switch its vote within a term.
(step vote_stability_in_memory ((n Node) (t Term) (c Node) (d Node))
  (=> (and (term n t) (post (term n t)) (voted n c) (post (voted n d))) (= c d)) (except crash))

; --- invariants ---------------------------------------------------------------------------------------------------

; A node has at most one current term.
(invariant one_term          ((n Node) (t Term) (u Term)) (=> (and (term n t) (term n u)) (= t u)))
; A node has at most one durable term.
(invariant one_durable_term  ((n Node) (t Term) (u Term)) (=> (and (durable_term n t) (durable_term n u)) (= t u)))
; `past` holds exactly the terms below the durable term.
(invariant past_is_below     ((n Node) (t Term) (u Term)) (=> (durable_term n t) (= (past n u) (tlt u t))))
; Every term below a past term is past too.
(invariant past_downward     ((n Node) (t Term) (u Term)) (=> (and (past n u) (tle t u)) (past n t)))
; The term in memory is at least the durable term, and above every past term.
(invariant memory_ahead_of_receipts ((n Node) (t Term) (u Term))
  (=> (term n t) (and (=> (durable_term n u) (tle u t)) (=> (past n u) (tlt u t)))))

; A node holds at most one vote in memory.
(invariant one_vote          ((n Node) (c Node) (d Node)) (=> (and (voted n c) (voted n d)) (= c d)))
; A node sends votes for at most one candidate in a term.
(invariant one_vote_per_term ((n Node) (t Term) (c Node) (d Node)) (=> (and (vote n t c) (vote n t d)) (= c d)))
; A node that sent a vote in a term has a durable term at least that high.
(invariant vote_reached      ((n Node) (t Term) (c Node)) (=> (vote n t c) (reached n t)))
; A node remembers a vote that it sent for as long as it is in that term.
(invariant vote_kept         ((n Node) (t Term) (c Node)) (=> (and (vote n t c) (term n t)) (voted n c)))
; A vote in memory is for the node itself, or for a node that requested votes in that term.
(invariant voted_for_asker   ((n Node) (t Term) (c Node)) (=> (and (term n t) (voted n c)) (or (= c n) (asked c t))))
; A sent vote is for the sender itself, or for a node that requested votes in that term.
(invariant vote_for_asker    ((n Node) (t Term) (c Node)) (=> (vote n t c) (or (= c n) (asked c t))))

; `asked` records every vote request.
(invariant request_asked     ((n Node) (t Term) (i Index) (x Term)) (=> (request_vote n t i x) (asked n t)))
; A node that requested votes in a term has a durable term at least that high, and the term is not t0.
(invariant asked_reached     ((n Node) (t Term)) (=> (asked n t) (and (reached n t) (not (= t t0)))))
; All vote requests of one node in one term name the same last entry.
(invariant one_request ((n Node) (t Term) (i Index) (x Term) (j Index) (y Term))
  (=> (and (request_vote n t i x) (request_vote n t j y)) (and (= i j) (= x y))))
; A candidate has campaigned in that term with that last entry.
(invariant candidate_campaigned ((n Node) (t Term) (i Index) (x Term) (r Term))
  (=> (candidate n t i x r) (campaigned n t i x)))
; A node that `campaigned` in t is still in t and has voted for itself, and t is not t0.
(invariant campaigned_in_term ((n Node) (t Term) (i Index) (x Term))
  (=> (campaigned n t i x) (and (term n t) (voted n n) (not (= t t0)))))
; A campaign has one last entry, which is of an earlier term.
(invariant campaigned_with_one_log ((n Node) (t Term) (i Index) (x Term) (j Index) (y Term))
  (=> (and (campaigned n t i x) (campaigned n t j y)) (and (= i j) (= x y) (tlt x t))))
; If a node has requested votes in the term of its campaign, the request names the campaign's last entry.
(invariant campaigned_asks_once ((n Node) (t Term) (i Index) (x Term))
  (=> (and (campaigned n t i x) (asked n t)) (request_vote n t i x)))
; Unless a snapshot replaced it, a candidate's log still ends with the entry that it campaigned with.
(invariant candidate_log_frozen ((n Node) (t Term) (i Index) (x Term))
  (=> (candidate n t i x t0) (and (last n i) (entry n i x))))

; A node acts as leader only in its current term, and only if it was elected in that term.
(invariant leader_elected    ((n Node) (t Term)) (=> (leads n t) (and (term n t) (elected n t))))
; A node that was elected in t is the `boss` of t, t has started, and the node's durable term is at least t.
(invariant elected_is_boss   ((n Node) (t Term)) (=> (elected n t) (and (started t) (= (boss t) n) (reached n t))))
; The `boss` of a started term was elected in it.
(invariant boss_elected      ((t Term)) (=> (started t) (elected (boss t) t)))
; A node that won a term is no longer a candidate in it.
(invariant elected_not_candidate ((n Node) (t Term) (i Index) (x Term) (r Term))
  (not (and (elected n t) (candidate n t i x r))))
; Every quorum contains a node that voted for the term's leader. A second leader would need that node's vote too.
(invariant elected_by_quorum ((t Term) (q Quorum))
  (=> (started t) (exists ((m Node)) (and (member m q) (vote m t (boss t))))))
; The initial term has no leader.
(invariant term_zero_not_started () (not (started t0)))

; A term has at most one leader.
(theorem election_safety ((n Node) (m Node) (t Term)) (=> (and (elected n t) (elected m t)) (= n m)))
